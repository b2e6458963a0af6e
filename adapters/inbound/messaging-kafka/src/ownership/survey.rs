//! Lists the members of a database's consumer groups and records them in the store. Members that
//! belong to another database show that this one is a copy, such as a restored backup whose
//! original is still in service.
//!
//! Invariant: a survey succeeds only if each such group was inspected, or cannot be inspected with
//! the login given.

use super::probe::{Members, Probe, ProbeError, View};
use application_core::inbox::ports::{GroupCheck, GroupRole, GroupStore};
use application_core::store::StoreError;
use library_kafka::Connection;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a group that could not be inspected is left alone.
const SKIP_PERIOD: Duration = Duration::from_mins(1);

/// Inspects several groups in parallel.
/// It keeps Kafka clients only for groups that may be inspected again.
pub struct GroupSurvey {
    topic: String,
    probes: BTreeMap<String, Probe>,
    /// When each group that could not be inspected was skipped.
    skipped: BTreeMap<String, Instant>,
}

/// Why a survey must be repeated.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The database failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The brokers are unavailable.
    #[error("{0}")]
    Brokers(String),
}

impl GroupSurvey {
    /// `topic` only limits the metadata that is fetched. It need not exist.
    pub fn new(topic: &str) -> Self {
        Self { topic: topic.to_owned(), probes: BTreeMap::new(), skipped: BTreeMap::new() }
    }

    /// Inspects the store's [unchecked groups](GroupStore::unchecked_groups), and records their
    /// members there. `configured` adds groups from the configuration to those that the store
    /// knows. `login` returns the connection for a group.
    pub async fn run(
        &mut self,
        store: &dyn GroupStore,
        configured: &[String],
        login: &(dyn Fn(&str) -> Result<Connection, String> + Sync),
    ) -> Result<(), SurveyError> {
        let mut groups = store.unchecked_groups(configured).await?;
        self.skipped.retain(|_, since| since.elapsed() < SKIP_PERIOD);
        groups.retain(|group| !self.skipped.contains_key(group));

        // Start all requests before awaiting any, so that they run in parallel.
        let mut earlier_probes = std::mem::take(&mut self.probes);
        let mut requests = Vec::new();
        for group in groups {
            let create = || login(&group).map(|login| Probe::new(login, &self.topic, &group));
            match earlier_probes.remove(&group).map_or_else(create, Ok) {
                Ok(probe) => requests.push((probe.view(), probe, group)),
                Err(reason) => self.skip(group, &reason),
            }
        }

        // Record every answer, even after one has failed. An observer only reports a group's
        // members, and does not claim the group for this database.
        let mut result = Ok(());
        for (view, probe, group) in requests {
            match view.await {
                Ok(View { cluster, members }) => {
                    let check = GroupCheck {
                        group: &group,
                        cluster: &cluster,
                        members: members.listed(),
                        role: GroupRole::Observer,
                    };
                    store.check_group(check).await?;

                    match members {
                        Members::Listed(_) => {}
                        Members::Failed(reason) => result = Err(SurveyError::Brokers(reason)),
                        Members::Unlistable(reason) => self.skip(group.clone(), &reason),
                    }
                    self.probes.insert(group, probe);
                }
                Err(ProbeError::Denied(reason)) => self.skip(group, &reason),
                Err(ProbeError::Unavailable(reason)) => result = Err(SurveyError::Brokers(reason)),
            }
        }
        result
    }

    /// Inspects one group, records its members in the store, and returns whether it has none.
    ///
    /// # Errors
    /// [`SurveyError`], also if the login may not describe the group.
    pub async fn is_vacant(
        &self,
        store: &dyn GroupStore,
        group: &str,
        login: Connection,
    ) -> Result<bool, SurveyError> {
        let probe = Probe::new(login, &self.topic, group);
        match probe.view().await {
            Ok(View { cluster, members: Members::Listed(members) }) => {
                let check = GroupCheck {
                    group,
                    cluster: &cluster,
                    members: Some(&members),
                    role: GroupRole::Observer,
                };
                store.check_group(check).await?;
                Ok(members.is_empty())
            }
            Ok(View { members: Members::Failed(reason) | Members::Unlistable(reason), .. })
            | Err(ProbeError::Denied(reason) | ProbeError::Unavailable(reason)) => {
                Err(SurveyError::Brokers(reason))
            }
        }
    }

    /// Closes its Kafka clients, when no group is left to inspect.
    pub fn disconnect(&mut self) {
        self.probes.clear();
    }

    fn skip(&mut self, group: String, reason: &str) {
        tracing::info!(
            group,
            reason,
            "cannot inspect a consumer group, so it is not used to detect a database copy"
        );
        self.skipped.insert(group, Instant::now());
    }
}
