//! Problems that a running process detects.

pub use application_core::health::About;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A problem that the process currently detects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// A stable code.
    pub code: String,
    /// The affected object: a destination, a subscription, the brokers, the database or the outbox.
    pub about: String,
    /// The problem and the next step.
    pub text: String,
    /// How long it has lasted, in seconds.
    pub seconds: u64,
    /// The runbook's path in the repository, `runbooks/CODE.md`. It is served at `/console/runbooks/CODE`.
    pub runbook: String,
}

impl Finding {
    /// A finding whose runbook is named after its code.
    pub fn new(code: &str, about: &About, text: String, seconds: u64) -> Self {
        Self {
            code: code.to_owned(),
            about: about.to_string(),
            text,
            seconds,
            runbook: runbook(code),
        }
    }
}

pub(crate) fn runbook(code: &str) -> String {
    format!("runbooks/{code}.md")
}
