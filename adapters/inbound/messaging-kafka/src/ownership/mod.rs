//! Keeps a copy of the database, such as a staging clone, from joining the original's group and
//! taking its records. A database gets a *rank*, a timestamp, when it first joins a group, and its
//! members carry that in their client id. The lowest rank owns the group, and a copy inherits none;
//! see [`GroupStore`].
//!
//! Invariant: a consumer reads records, also for a replay, only while its database has a rank in
//! its group.

mod probe;
mod survey;

pub use survey::{GroupSurvey, SurveyError};

use crate::inspector::Inspector;
use crate::member::KafkaMember;
use application_core::clock::Timer as _;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::{GroupCheck, GroupEntry, GroupRole, GroupStore, RankedMember};
use application_core::stop::{Stopped, with_stop};
use application_core::store::StoreError;
use library_consumer::ConsumerError;
use library_consumer::changes::Changes;
use library_consumer::replay_requests::serve_replays;
use library_consumer::time::Sleep;
use probe::{Members, Probe, ProbeError};
use std::time::{Duration, Instant};

/// The pause between attempts to join, and between a member's checks of its assignment.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Failures shorter than this, such as a leader election, are not reported.
const FAILURE_GRACE: Duration = Duration::from_secs(3);
/// How often a member confirms its rank in the database.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);
/// How often a member inspects its group while its assignment does not change.
const INSPECT_INTERVAL: Duration = Duration::from_secs(10);

/// The right to join a group.
struct Admission {
    group: String,
    cluster: String,
    rank: i64,
}

/// Why an attempt to join failed. Each text is a message for operators.
enum NotAdmitted {
    /// The database is, or may be, a copy.
    Copy(String),
    /// The brokers rejected the login, or denied access to the group.
    Denied(String),
    /// A failure that is reported only after [`FAILURE_GRACE`].
    Transient(String),
    /// The database rejected a request, which ends the consumer.
    Store(StoreError),
}

/// One consumer's attempts to join, and then its watch over the group.
struct Ownership<'a> {
    kafka: &'a KafkaMember,
    store: &'a dyn GroupStore,
    /// The client that lists the group's members, with the group's name.
    /// `countersign outbox detach`, which makes a copy independent, changes that name.
    probe: Option<(String, Probe)>,
}

impl From<StoreError> for NotAdmitted {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Refused { .. } => Self::Store(error),
            _ => Self::Transient(chain(&error)),
        }
    }
}

impl From<SurveyError> for NotAdmitted {
    fn from(error: SurveyError) -> Self {
        match error {
            SurveyError::Store(error) => error.into(),
            SurveyError::Brokers(reason) => Self::Transient(reason),
        }
    }
}

impl From<ProbeError> for NotAdmitted {
    fn from(error: ProbeError) -> Self {
        match error {
            ProbeError::Denied(reason) => Self::Denied(reason),
            ProbeError::Unavailable(reason) => Self::Transient(reason),
        }
    }
}

/// Consumes and serves replays until `stop` completes, whenever the member's database owns the
/// group.
pub(crate) async fn run(kafka: &KafkaMember, mut stop: Stopped) -> Result<(), ConsumerError> {
    let store = &*kafka.member.stores.groups;
    let mut ownership = Ownership { kafka, store, probe: None };

    while !stop.is_requested() {
        let admission = tokio::select! {
            () = &mut stop => break,
            admission = ownership.admit() => admission.map_err(ConsumerError::Store)?,
        };

        let mut admitted = kafka.clone();
        admitted.member.group.clone_from(&admission.group);
        admitted.settings.client_id = Some(probe::client_id(admission.rank));
        ownership.probe = None;

        let inspector = admitted.inspector(&kafka.member.topic).map_err(ConsumerError::Client)?;
        // Consume until the process stops or the admission no longer holds.
        let leave = async {
            tokio::select! {
                () = &mut stop => {}
                () = ownership.watch_database(&admission) => {}
                () = ownership.watch_group(&admission, &inspector) => {}
            }
        };
        consume(&admitted, leave).await?;
    }
    Ok(())
}

/// Consumes the topic, and serves operators' requests to replay it, until `stop` completes.
async fn consume(kafka: &KafkaMember, stop: impl Future<Output = ()>) -> Result<(), ConsumerError> {
    tokio::select! {
        end = with_stop(stop, |stopped| kafka.follow_topics(stopped)) => end,
        never = serve_replays(&kafka.member, kafka) => match never {},
    }
}

impl Ownership<'_> {
    /// Retries until the database has a rank in the group.
    async fn admit(&mut self) -> Result<Admission, StoreError> {
        let status = &self.kafka.member.status;
        let mut survey = GroupSurvey::new(&self.kafka.member.topic);
        let mut failing_since = Instant::now();
        loop {
            match self.try_admit(&mut survey).await {
                Ok(admission) => {
                    status.refused_as_copy(None);
                    status.topic_unavailable(None);
                    return Ok(admission);
                }
                Err(NotAdmitted::Store(error)) => return Err(error),
                Err(NotAdmitted::Copy(refusal)) => {
                    failing_since = Instant::now();
                    status.topic_unavailable(None);
                    status.refused_as_copy(Some(refusal));
                }
                Err(NotAdmitted::Transient(_)) if failing_since.elapsed() < FAILURE_GRACE => {}
                Err(NotAdmitted::Denied(reason) | NotAdmitted::Transient(reason)) => {
                    status.topic_unavailable(Some(reason));
                }
            }
            Sleep.sleep(RETRY_DELAY).await;
        }
    }

    /// Makes one attempt: rules out a known copy, lists the group's members, and obtains the rank.
    async fn try_admit(&mut self, survey: &mut GroupSurvey) -> Result<Admission, NotAdmitted> {
        let store = self.store;
        // This registers the process with the database, unless the database may be a copy.
        if let Some(sign_of_copy) = store.enter_service().await? {
            return Err(NotAdmitted::Copy(sign_of_copy.to_string()));
        }

        let KafkaMember { member, settings, .. } = self.kafka;
        let group = self.group().await?;
        self.probe.take_if(|(name, _)| *name != group);

        let (_, probe) = self.probe.get_or_insert_with(|| {
            let connection = settings.connection.clone();
            let probe = Probe::new(connection, &member.topic, &group);
            (group.clone(), probe)
        });
        let view = probe.view().await?;

        let mut check = GroupCheck {
            group: &group,
            cluster: &view.cluster,
            members: view.members.listed(),
            role: GroupRole::Observer,
        };

        // An ordinary start ends here, because the database has its rank already.
        let mut rank = store.check_group(check).await?;
        if rank.is_none() {
            // Before it applies for a rank, the database also inspects its other groups, whose
            // members could show that it is a copy.
            match &view.members {
                Members::Listed(_) => {}
                Members::Failed(reason) => return Err(NotAdmitted::Transient(reason.clone())),
                Members::Unlistable(reason) => member.status.joins_unchecked(reason),
            }

            let login = |_: &str| Ok(settings.connection.clone());
            // No configured groups are added to those that the database has recorded.
            survey.run(store, &[], &login).await?;

            // Unlike an observer, a candidate gets a rank unless the database is refused as a copy.
            check.role = GroupRole::Candidate;
            rank = store.check_group(check).await?;
        }

        let Some(rank) = rank else {
            return Err(match store.refusal().await? {
                Some(refusal) => NotAdmitted::Copy(refusal.to_string()),
                None => NotAdmitted::Transient(format!("the owner of group {group} has changed")),
            });
        };

        // A subscription that configures no group has one stored in the database. Another process
        // may have changed that meanwhile.
        if let Some(default) = &self.kafka.default_group
            && store.enter_default_group(default, &group).await? == GroupEntry::Outdated
        {
            return Err(NotAdmitted::Transient(format!("the subscription has left group {group}")));
        }
        Ok(Admission { group, cluster: view.cluster, rank })
    }

    /// The group that the member must join now.
    async fn group(&self) -> Result<String, StoreError> {
        match &self.kafka.default_group {
            Some(default) => self.store.default_group(default).await,
            None => self.store.own_group(&self.kafka.member.group).await,
        }
    }

    /// Returns when the database has lost the admission's rank or has a better one, or when the
    /// subscription has another group.
    async fn watch_database(&self, admission: &Admission) {
        // The check is skipped while the database has not changed since the last successful one.
        let mut changes = Changes::of(&*self.kafka.member.stores.checkpoints);
        loop {
            Sleep.sleep(CONFIRM_INTERVAL).await;
            if changes.any() {
                match self.is_revoked(admission, None).await {
                    Some(true) => return,
                    Some(false) => changes.polled(),
                    None => {}
                }
            }
        }
    }

    /// Returns when a database with a lower rank has joined the group, or the brokers belong to
    /// another cluster. A new member usually changes the assignment, which triggers an inspection.
    async fn watch_group(&self, admission: &Admission, inspector: &Inspector) {
        let mut assignment = Vec::new();
        let mut inspected = Instant::now();
        loop {
            Sleep.sleep(RETRY_DELAY).await;
            let previous =
                std::mem::replace(&mut assignment, self.kafka.member.status.partitions());
            if previous == assignment && inspected.elapsed() < INSPECT_INTERVAL {
                continue;
            }

            // The consumer's own client reports unavailable brokers.
            if let Ok((cluster, members)) = probe::members(inspector, &admission.group).await {
                let has_others = members.iter().any(|member| member.rank != admission.rank);
                if cluster != admission.cluster
                    || has_others && self.is_revoked(admission, Some(&members)).await == Some(true)
                {
                    return;
                }
            }
            inspected = Instant::now();
        }
    }

    /// Whether the database may be a copy, or its rank or the subscription's group has changed.
    /// `members` are the group's, if they were just listed. Returns `None` if the request failed;
    /// the partitions report that outage.
    async fn is_revoked(
        &self,
        admission: &Admission,
        members: Option<&[RankedMember]>,
    ) -> Option<bool> {
        if self.store.enter_service().await.ok()?.is_some() {
            return Some(true);
        }

        let check = GroupCheck {
            group: &admission.group,
            cluster: &admission.cluster,
            members,
            role: GroupRole::Member(admission.rank),
        };
        Some(self.store.check_group(check).await.ok()? != Some(admission.rank))
    }
}
