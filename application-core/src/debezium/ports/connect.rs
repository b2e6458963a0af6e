//! The REST API of a Kafka Connect cluster.
//!
//! Invariant: a connector's configuration may hold passwords, so its `Debug` output lists keys
//! only.

use async_trait::async_trait;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;

/// Manages the connectors of one Kafka Connect cluster (version 3.6 or later).
///
/// Every method is idempotent. Connect applies changes asynchronously, so a caller that depends on
/// a change polls [`Self::status`].
#[async_trait]
pub trait KafkaConnect: Send + Sync {
    /// A connector's configuration, or `None` if the connector does not exist.
    async fn config(&self, name: &str) -> Result<Option<ConnectorConfig>, ConnectError>;

    /// Asks the plugin in `connector.class` to check a configuration.
    /// Returns one `key: problem` line per problem.
    async fn validate(&self, config: &ConnectorConfig) -> Result<Vec<String>, ConnectError>;

    /// Creates and starts a connector, or replaces its configuration.
    async fn put_config(&self, name: &str, config: &ConnectorConfig) -> Result<(), ConnectError>;

    /// A connector's status, or `None` if it does not exist or no worker has reported on it yet.
    async fn status(&self, name: &str) -> Result<Option<ConnectorStatus>, ConnectError>;

    /// Requests a state change. Fails with [`ConnectError::NotFound`] if the connector does not
    /// exist, except for [`ConnectorAction::Delete`].
    async fn apply(&self, name: &str, action: ConnectorAction) -> Result<(), ConnectError>;

    /// The source offsets that Connect has committed; empty before the first commit.
    async fn offsets(&self, name: &str) -> Result<Vec<SourceOffset>, ConnectError>;

    /// Replaces a source offset. The connector must be stopped.
    async fn set_offset(&self, name: &str, offset: &SourceOffset) -> Result<(), ConnectError>;

    /// The topics that a connector has written to. Fails if the cluster does not track them.
    async fn topics(&self, name: &str) -> Result<Vec<String>, ConnectError>;

    /// The versions of the worker and of its connector plugins.
    async fn versions(&self) -> Result<ConnectVersions, ConnectError>;
}

/// A connector's properties.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ConnectorConfig(pub BTreeMap<String, String>);

/// A state change of a connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectorAction {
    /// Shuts the tasks down and keeps the configuration and offsets.
    Stop,
    /// Starts a stopped or paused connector.
    Resume,
    /// Restarts the connector and its tasks if they have failed.
    RestartFailed,
    /// Removes the connector. Connect keeps its offsets under its name.
    Delete,
}

/// The state of a connector and its tasks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectorStatus {
    /// The connector instance.
    pub connector: RunState,
    /// Its tasks, by task id. A stopped connector has none.
    pub tasks: Vec<RunState>,
}

/// The state of a connector instance or task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RunState {
    /// Assigned to a worker and started.
    Running,
    /// Paused by an operator.
    Paused,
    /// Stopped by an operator.
    Stopped,
    /// Unassigned or restarting.
    Starting,
    /// Ended by an error. Holds the exception class names only, because their messages may quote a
    /// record.
    Failed(String),
}

/// A committed position in one source partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceOffset {
    /// The source partition; Debezium's is `{"server": TOPIC_PREFIX}`.
    pub partition: Map<String, Value>,
    /// The position; Debezium's has `lsn`, `lsn_commit` and `lsn_proc`.
    pub offset: Map<String, Value>,
}

/// The software of a Connect worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectVersions {
    /// The Kafka version of the worker.
    pub worker: String,
    /// The class and version of each installed connector plugin.
    pub plugins: Vec<(String, String)>,
}

/// Why a request to Kafka Connect failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// No response, a server error or a rebalance.
    /// The request may have taken effect and can be repeated.
    #[error("Kafka Connect is unavailable: {0}")]
    Unavailable(String),
    /// The connector does not exist.
    #[error("Kafka Connect has no connector named {0}")]
    NotFound(String),
    /// The credentials or the request were rejected. Repeating the request does not help.
    #[error("Kafka Connect rejected the request: {0}")]
    Rejected(String),
}

impl ConnectorConfig {
    /// The value of a property.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }
}

impl<K: Into<String>, V: Into<String>> FromIterator<(K, V)> for ConnectorConfig {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(properties: I) -> Self {
        let owned = |(key, value): (K, V)| (key.into(), value.into());
        Self(properties.into_iter().map(owned).collect())
    }
}

impl fmt::Debug for ConnectorConfig {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.0.keys()).finish()
    }
}

impl ConnectorStatus {
    /// Whether the connector has tasks and all of them run.
    pub fn is_running(&self) -> bool {
        let running = |state: &RunState| *state == RunState::Running;
        running(&self.connector) && !self.tasks.is_empty() && self.tasks.iter().all(running)
    }

    /// Whether the connector is stopped and its tasks are gone.
    pub fn is_stopped(&self) -> bool {
        self.connector == RunState::Stopped && self.tasks.is_empty()
    }

    /// The first failure of the connector or a task.
    pub fn failure(&self) -> Option<&str> {
        let mut states = std::iter::once(&self.connector).chain(&self.tasks);
        states.find_map(|state| match state {
            RunState::Failed(cause) => Some(cause.as_str()),
            _ => None,
        })
    }
}
