//! Runs the pending commands of declared sessions. Their `Profile` is their handler.
//!
//! Invariant: after its worker is lost, a command runs again only if it is idempotent. Otherwise
//! its final outcome is `uncertain`. Saving an outcome is retried until the store responds.

use super::payload::PayloadError;
use super::{Host, payload};
use crate::ports::Report;
use application_core::clock::Timer;
use application_core::store::StoreError;
use domain_core::command::UpdateKind;
use domain_core::identity::ClaimToken;
use futures_util::future::{Either, select};
use std::time::Duration;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How a command ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It succeeded. The output is a JSON object of at most 60 KiB that follows the rules for
    /// inputs. Fractions and unsafe integers are saved as strings; any other violation makes the
    /// outcome `uncertain`.
    Completed(String),
    /// The command failed, possibly after a partial effect.
    Failed {
        /// The profile's error code.
        code: &'static str,
        /// The error message.
        message: String,
    },
    /// Whether the command took effect cannot be established.
    Uncertain(String),
}

impl Outcome {
    /// A failure with this code and message.
    pub fn failed(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Failed { code, message }
    }

    /// The outcome in the form in which the store saves it.
    fn report(self) -> Report {
        let error = |code, message: &str| payload::permanent_error(code, message).to_string();
        let (kind, data) = match self {
            Self::Completed(output) => match portable(&output) {
                Ok(output) => (UpdateKind::Completed, output),
                Err(rule) => {
                    let code = if output.len() > payload::MAX_BYTES {
                        "limit_exceeded"
                    } else {
                        "invalid_output"
                    };
                    let message =
                        format!("the command completed, but its output was not saved: {rule}");
                    (UpdateKind::Uncertain, error(code, &message))
                }
            },
            Self::Failed { code, message } => (UpdateKind::Failed, error(code, &message)),
            Self::Uncertain(why) => (UpdateKind::Uncertain, error("uncertain", &why)),
        };
        Report { kind, name: None, data }
    }
}

/// Encodes an output so that every client can decode it. The effect has happened and cannot be
/// rolled back, so unsafe numbers are converted to strings instead of being rejected.
fn portable(output: &str) -> Result<String, PayloadError> {
    let output = serde_json::from_str(&payload::quote_unsafe_numbers(output))
        .map_err(|_| PayloadError::NotJson)?;
    payload::encode_within(&output, payload::MAX_BYTES)
}

impl Host {
    /// Runs the first pending command of each session, and returns whether any ended. A command
    /// that outlasts `lease` is dropped, and is later taken over as after a crash.
    ///
    /// # Errors
    /// [`StoreError`]: the store cannot list pending commands, or rejects an outcome.
    pub async fn work(
        &self,
        worker: ClaimToken,
        lease: Duration,
        timer: &dyn Timer,
    ) -> Result<bool, StoreError> {
        let mut any_ended = false;
        for (session, profile) in self.sessions.values() {
            let next = self.store.dispatch(&session.id, worker, lease).await?;
            let Some(next) = next else { continue };

            // An earlier worker's lease on the command has expired.
            let may_have_run = next.again;
            let outcome = if may_have_run && !profile.is_repeatable(&next.command) {
                Outcome::Uncertain("the host crashed or timed out, so the command may or may not have run; check its effect before resubmitting".to_owned())
            } else {
                match select(profile.perform(&next.command), timer.sleep(lease)).await {
                    Either::Left((outcome, _)) => outcome,
                    // Treat the timeout like a crash, so that the other sessions are not blocked.
                    Either::Right(_) => continue,
                }
            };
            let report = outcome.report();

            // Any response is final: the outcome is saved, an earlier attempt saved it, or another
            // worker has taken the command over.
            while let Err(error) = self.store.report(worker, &next.command.id, &report).await {
                if matches!(error, StoreError::Refused { .. }) {
                    return Err(error);
                }
                timer.sleep(RETRY_DELAY).await;
            }
            any_ended = true;
        }
        Ok(any_ended)
    }
}
