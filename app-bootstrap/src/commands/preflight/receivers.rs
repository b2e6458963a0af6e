//! Checks each webhook's secrets, and tries its TLS handshake.

use super::findings::{Findings, Stage};
use crate::config::{Delivery, Profile};
use crate::runtime::webhook::webhook;
use futures_util::future::join_all;
use outbound_webhook_http::HandshakeError;

pub(super) async fn check(profile: &Profile, findings: &mut Findings) {
    let stage = findings.stage;

    // The outer error is an unusable secret, and the inner one a failed handshake. `countersign
    // prepare` runs the checks at several stages, and only the last one connects.
    let try_one = |subscription| async move {
        let webhook = webhook(subscription)?;
        anyhow::Ok(match webhook {
            Some(webhook) if stage.is_last() => webhook.handshake().await,
            _ => Ok(()),
        })
    };
    let results = join_all(profile.subscriptions.iter().map(try_one)).await;

    for (subscription, result) in profile.subscriptions.iter().zip(results) {
        let what = format!("subscription {}", subscription.consumer);
        match result {
            Ok(Ok(())) if matches!(subscription.delivery, Delivery::Worker) => {
                findings.pass(what, "it delivers to workers")
            }
            Ok(Ok(())) => findings.pass(what, "its secrets and TLS settings are usable"),
            // One receiver must not block a rollout of the relays, so `prepare` only warns.
            Ok(Err(HandshakeError::Rejected(why))) if stage == Stage::Standalone => {
                findings.fail(what, why)
            }
            Ok(Err(error)) => findings.warn(what, error.to_string()),
            Err(error) => findings.fail(what, format!("{error:#}")),
        }
    }
}
