//! Gauges for the Debezium connectors that Countersign manages, labelled by the connector's role.

use super::names::{
    CDC_LAG, CDC_OFFSET_AGE, CDC_RETAINED, CDC_STREAMING, CDC_UNCONFIRMED, Metric, ROLE,
};
use super::{Metrics, lock, owned_labels};
use application_core::debezium::cdc::CdcStatus;
use domain_core::cdc::ConnectorRole;

pub(super) const CDC_GAUGES: [Metric; 5] =
    [CDC_STREAMING, CDC_UNCONFIRMED, CDC_LAG, CDC_OFFSET_AGE, CDC_RETAINED];

/// The values of one connector's gauges, in the order of `CDC_GAUGES`. An event is *unconfirmed*
/// until it has been seen in its topic.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct CdcSample([f64; CDC_GAUGES.len()]);

impl From<&CdcStatus> for CdcSample {
    fn from(status: &CdcStatus) -> Self {
        let connector = &status.connector;
        Self([
            f64::from(u8::from(status.is_streaming())),
            status.unconfirmed as f64,
            connector.lag.as_secs_f64(),
            connector.offset_age.as_secs_f64(),
            connector.slot.map_or(0, |slot| slot.retained_bytes) as f64,
        ])
    }
}

impl Metrics {
    /// Records a connector's state, or removes its gauges.
    pub fn set_cdc(&self, role: ConnectorRole, sample: Option<CdcSample>) {
        let _registry = lock(&self.registry);
        let labels = [(ROLE, role.as_str())];
        for (index, metric) in CDC_GAUGES.into_iter().enumerate() {
            match sample {
                Some(sample) => _ = self.gauge(metric, labels).set(sample.0[index]),
                None => _ = self.gauges[metric.name].remove(&owned_labels(labels)),
            }
        }
    }
}
