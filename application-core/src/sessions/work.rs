//! Doing what was admitted.
//!
//! Invariant: a command whose worker was lost is done again only when that changes nothing; otherwise its outcome is
//! uncertain, for ever. Saving an outcome is retried until the store responds.

use super::payload::PayloadError;
use super::{Host, payload};
use crate::clock::Timer;
use crate::operator::ports::Report;
use crate::store::StoreError;
use domain_core::command::UpdateKind;
use domain_core::identity::ClaimToken;
use futures_util::future::{Either, select};
use std::time::Duration;

/// Between two tries to save an outcome.
const WAIT: Duration = Duration::from_secs(1);

/// How a command ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It was done. The output is a JSON object of at most 60 KiB that follows the rules for inputs. Fractions and
    /// unsafe integers are saved as strings; any other violation makes the outcome `uncertain`.
    Completed(String),
    /// It was not done, or not wholly.
    Failed {
        /// Why, as a name of the profile.
        code: &'static str,
        /// Why, in words.
        message: String,
    },
    /// Whether it was done cannot be established.
    Uncertain(String),
}

impl Outcome {
    /// It was not done.
    pub fn failed(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::Failed { code, message }
    }

    fn report(self) -> Report {
        let error = |code, message: &str| payload::error(code, message, false).to_string();
        let (kind, data) = match self {
            Self::Completed(output) => match portable(&output) {
                Ok(output) => (UpdateKind::Completed, output),
                Err(rule) => {
                    let code = match output.len() > payload::MAX_BYTES {
                        true => "limit_exceeded",
                        false => "invalid_output",
                    };
                    let message =
                        format!("the command completed, but its output was not saved: {rule}");
                    (UpdateKind::Uncertain, error(code, &message))
                }
            },
            Self::Failed { code, message } => (UpdateKind::Failed, error(code, &message)),
            Self::Uncertain(why) => (UpdateKind::Uncertain, error("uncertain", &why)),
        };
        Report {
            kind,
            name: None,
            data,
        }
    }
}

/// The effect has happened and cannot be rolled back, so numbers are converted instead of rejected.
fn portable(output: &str) -> Result<String, PayloadError> {
    let output = serde_json::from_str(&payload::quote_unsafe_numbers(output));
    let output = output.map_err(|_| PayloadError::NotJson)?;
    payload::encode_within(&output, payload::MAX_BYTES)
}

impl Host {
    /// Does the first command that waits in each session; returns whether there was one. What takes longer than `lease` is
    /// given up, and taken over like a lost worker's.
    ///
    /// # Errors
    /// [`StoreError`]: the store cannot list pending commands, or rejects an outcome.
    pub async fn work(
        &self,
        worker: ClaimToken,
        lease: Duration,
        timer: &dyn Timer,
    ) -> Result<bool, StoreError> {
        let mut any = false;
        for (session, profile) in self.sessions.values() {
            let next = self.store.dispatch(&session.id, worker, lease).await?;
            let Some(next) = next else { continue };
            let outcome = if next.again && !profile.is_repeatable(&next.command) {
                Outcome::Uncertain("the worker crashed or timed out, so the command may or may not have run; check its effect before resubmitting".to_owned())
            } else {
                match select(profile.perform(&next.command), timer.sleep(lease)).await {
                    Either::Left((outcome, _)) => outcome,
                    // It is lost, as if its worker were: other sessions wait.
                    Either::Right(_) => continue,
                }
            };
            let report = outcome.report();
            // What is answered in the end: it is saved now, or was by a try whose answer was lost; or it took too long,
            // and is another's.
            while let Err(error) = self.store.report(worker, &next.command.id, &report).await {
                if matches!(error, StoreError::Refused { .. }) {
                    return Err(error);
                }
                timer.sleep(WAIT).await;
            }
            any = true;
        }
        Ok(any)
    }
}
