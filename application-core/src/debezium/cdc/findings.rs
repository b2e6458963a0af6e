//! Turns a CDC connector's status into health findings: missed events (a gap), an outage, lag,
//! changed settings (drift) or retained WAL. An event is unconfirmed until it is found in its
//! topic. A shadow is a trial connector. A connector is *active* while it publishes the outbox, and
//! has an `epoch` if it has ever been active.
//!
//! Invariant: only the active connector makes the relay role unready, and an idle outbox is not a
//! finding.

use crate::debezium::cdc::{CdcStatus, Settings};
use crate::health::{About, Finding, Role};
use domain_core::cdc::ConnectorRole;
use domain_core::severity::code;

/// All findings for a connector. A gap, or a removal in progress (`retiring`), hides an outage, lag
/// and drift.
pub(crate) fn of(status: &CdcStatus, drift: &[String], settings: &Settings) -> Vec<Finding> {
    let connector = &status.connector;
    let mut found = Vec::new();
    if let Some(gap) = status.gap() {
        let remedy = match (connector.active, connector.epoch) {
            (true, _) => {
                "Unconfirmed events stay in the outbox; cut over to polling to resend them"
            }
            (false, Some(_)) => "Run `countersign cdc backfill` to resend the missing events",
            (false, None) => "No production event is affected; remove the connector",
        };
        found.push((
            code::DATA_GAP_SUSPECTED,
            format!("{} ({}). {remedy}", gap.cause.describe(), gap.cause),
        ));
    } else if !connector.retiring {
        found.extend(outage(status).map(|text| (code::CDC_CONNECTOR_DOWN, text)));
        if connector.lag.max(connector.offset_age) > settings.maximum_lag {
            let text = format!(
                "the oldest of {} unconfirmed events is {} s old, and the committed offset last advanced {} s ago; \
                 cdc.maximum-lag is {} s",
                status.unconfirmed,
                connector.lag.as_secs(),
                connector.offset_age.as_secs(),
                settings.maximum_lag.as_secs()
            );
            found.push((code::CDC_LAG, text));
        }

        if !drift.is_empty() {
            found.push((code::CDC_DRIFT, drift.join("; ")));
        }
    }

    let retained = connector.slot.map_or(0, |slot| slot.retained_bytes);
    if retained > settings.maximum_retained_wal {
        let limit = settings.maximum_retained_wal;
        found.push((
            code::CDC_WAL_RETAINED,
            format!(
                "its slot retains {retained} bytes of WAL; cdc.maximum-retained-wal is {limit}"
            ),
        ));
    }

    found.into_iter().map(|(code, text)| finding(status, code, &text)).collect()
}

/// The topics cannot be compared with the outbox.
pub(crate) fn unreadable(status: &CdcStatus, reason: &str) -> Finding {
    finding(status, code::CDC_LAG, &format!("its events cannot be confirmed: {reason}"))
}

/// A connector is active, but this process has no settings to monitor it with.
pub(crate) fn unmonitored() -> Finding {
    Finding {
        code: code::CDC_DRIFT,
        about: About::Whole("cdc"),
        stops: &[Role::Relay],
        text: "CDC is the publication authority, but this process started without a [cdc] \
               section and cannot monitor the connector; add the section and restart"
            .to_owned(),
    }
}

/// The findings that need an operator, one per code.
/// An inactive production connector is expected to be stopped. A shadow's findings affect no
/// production event, so they become one `CDC_SHADOW_FAILED`, except for retained WAL.
pub(crate) fn alerts(status: CdcStatus) -> Vec<Finding> {
    let connector = status.connector;
    let mut alerts = Vec::<Finding>::new();
    for mut finding in status.findings {
        let retains_wal = finding.code == code::CDC_WAL_RETAINED;
        let may_have_lost_events =
            finding.code == code::DATA_GAP_SUSPECTED && connector.epoch.is_some();
        let needs_operator = connector.active || retains_wal || may_have_lost_events;

        if connector.role == ConnectorRole::Shadow && !retains_wal {
            finding.code = code::CDC_SHADOW_FAILED;
        } else if !needs_operator {
            continue;
        }

        if alerts.iter().all(|earlier| earlier.code != finding.code) {
            alerts.push(finding);
        }
    }
    alerts
}

/// `stops` lists the roles of this process that the finding makes unready.
fn finding(status: &CdcStatus, code: &'static str, text: &str) -> Finding {
    let connector = &status.connector;
    Finding {
        code,
        about: About::Whole(match connector.role {
            ConnectorRole::Production => "cdc",
            ConnectorRole::Shadow => "cdc shadow",
        }),
        stops: if connector.active { &[Role::Relay] } else { &[] },
        text: format!("connector {}: {text}", connector.name),
    }
}

/// Why the connector is not streaming, or `None` if it is. `status.task` is Kafka Connect's answer.
fn outage(status: &CdcStatus) -> Option<String> {
    Some(match (&status.task, status.failure()) {
        _ if status.is_streaming() => return None,
        (Err(error), _) => error.to_string(),
        (Ok(None), _) => "it does not exist in Kafka Connect; \
             unless it is being created, run `countersign cdc update` (for a shadow, \
             with `--shadow`)"
            .to_owned(),
        (_, Some(failure)) => {
            format!("its task failed with {failure}; see the Connect worker's log")
        }
        (Ok(Some(task)), _) if task.is_running() => {
            "its task is not connected to the replication slot".to_owned()
        }
        _ => "it is stopped, paused or starting".to_owned(),
    })
}
