//! Health as the status endpoints and the log present it.

use super::{About, Finding, Role};
use domain_core::instant::MonotonicInstant;
use serde::Serialize;
use std::collections::BTreeMap;

/// A snapshot of a process's health.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// Whether the database has been reachable since the process started.
    #[serde(skip)]
    pub started: bool,
    /// Whether both the relay and the subscriptions are ready.
    pub ready: bool,
    /// Readiness by role.
    pub roles: BTreeMap<Role, bool>,
    /// The current findings.
    pub reasons: Vec<Reason>,
    /// Time since the relay last polled or recorded a delivery; `None` before it owns a lane.
    pub seconds_since_active: Option<u64>,
    /// Deliveries recorded since the process started.
    pub recorded: u64,
    /// Failed events, which need an operator.
    #[serde(rename = "inTrouble")]
    pub failed_events: usize,
    /// The lanes that this process owns.
    pub lanes: Vec<LaneReport>,
}

/// A finding with its age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Reason {
    /// The finding.
    #[serde(flatten)]
    pub finding: Finding,
    /// Its age in whole seconds.
    pub seconds: u64,
    #[serde(skip)]
    pub(super) since: MonotonicInstant,
}

/// One lane: the part of the outbox that goes to one partition.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LaneReport {
    /// Its number in the outbox.
    pub lane: i32,
    /// The destination.
    pub destination: String,
    /// The topic partition.
    pub partition: i32,
    /// Deliveries recorded since this process took the lane.
    pub recorded: u64,
    /// Why the lane is stalled, if it is.
    pub waits_for: Option<String>,
}

/// The severity of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    /// A finding has cleared, or is part of a normal start.
    Info,
    /// A finding has started.
    Warn,
    /// An event has failed and needs an operator.
    Error,
}

/// A change in health, for the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The severity.
    pub level: Level,
    /// The finding's code.
    pub code: &'static str,
    /// The message.
    pub text: String,
    /// The destination, subscription or component.
    pub about: Option<About>,
    /// The event that failed, or the first of several.
    pub event_id: Option<String>,
}

impl LogEntry {
    pub(super) fn new(level: Level, code: &'static str, about: &About, text: &str) -> Self {
        let text = format!("{about}: {text}");
        Self { level, code, text, about: Some(about.clone()), event_id: None }
    }
}
