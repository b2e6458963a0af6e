//! Preflight checks against JetStream.

use super::Findings;
use crate::brokers::jetstream;
use crate::config::Profile;
use application_core::BrokerKind;
use application_core::health::Finding;

pub(super) async fn check(profile: &Profile, findings: &mut Findings) {
    let (mut probe, connection) = match jetstream::probe(profile).await {
        Ok(probe) => probe,
        Err(error) => return findings.fail("nats", format!("{error:#}")),
    };
    probe.check_permissions(&connection, &profile.stream_bindings()).await;

    for destination in &profile.destinations {
        let subject = format!("stream {}", destination.topic);
        match probe.stream(&destination.id) {
            Ok(stream) => {
                if let Some(warning) = &stream.warning {
                    let finding = Finding::topic_not_durable(destination.id.clone(), warning);
                    findings.warn(format!("durability of {subject}"), finding.text);
                }
                findings.pass(subject, "exists with the required settings");
            }
            Err(failure) => findings
                .fail(subject, format!("{failure}. {}", BrokerKind::JetStream.advice(&failure))),
        }
    }
}
