//! Runs a consumer as a series of *sessions*, each with a new Kafka client. It *attaches* first:
//! the store compares the topic's identity (cluster id and topic id) with the one that the saved
//! offsets belong to. It then rechecks that identity and reports lag, and starts over if the topic
//! changes or the subscription is reset, paused or resumed.
//!
//! Invariant: the consumer joins its group only after the store has accepted the topic's identity.

use crate::changes::Changes;
use crate::error::{AttachError, ConsumerError};
use crate::filter::RENEWAL_INTERVAL;
use crate::inspector::Inspector;
use crate::member::Member;
use crate::session::Session;
use crate::sync::lock;
use crate::time::Sleep;
use application_core::clock::Timer as _;
use application_core::health::DELIVERY_LIMIT;
use application_core::inbox::consume::chain;
use application_core::inbox::ports::{
    AttachOutcome, MemberReport, PAUSED, PartitionReport, TopicState, TopicStore,
};
use application_core::inbox::replay::{Stage, pin_topic};
use application_core::stop::{Stopped, with_stop};
use application_core::store::StoreError;
use domain_core::topic::{Commit, TopicIdentity};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a failed request.
const RETRY: Duration = Duration::from_millis(500);
/// The interval of status reports, and of identity checks while no records arrive.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often a report is repeated while nothing changes.
/// A subscription without one for a minute counts as unserved.
const IDLE_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest interval between identity checks, which bounds the load on the brokers.
const CHECK_SPACING: Duration = Duration::from_millis(10);
/// Failures shorter than this, such as a leader election, are not reported.
const GRACE: Duration = Duration::from_secs(3);

impl Member {
    /// Consumes until `stop` completes.
    pub(crate) async fn consume(
        &self,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConsumerError> {
        with_stop(stop, |stopped| self.run_sessions(stopped)).await
    }

    async fn run_sessions(&self, mut stop: Stopped) -> Result<(), ConsumerError> {
        loop {
            let inspector =
                self.inspector(&self.configuration.topic).map_err(ConsumerError::Client)?;
            let session = tokio::select! {
                () = &mut stop => return Ok(()),
                session = self.attach(&inspector) => Arc::new(session.map_err(ConsumerError::Store)?),
            };

            let mut exit = None;
            let watch = async {
                exit = tokio::select! {
                    () = &mut stop => Some(Ok(())),
                    () = self.verify(&session, &inspector) => None,
                    result = self.monitor(&session, &inspector) => result.err().map(Err),
                };
                session.end();
            };
            self.consume_session(&session, watch).await?;

            if let Some(result) = exit {
                return result.map_err(ConsumerError::Store);
            }
            Sleep.sleep(RETRY).await;
        }
    }

    /// Whether the subscription resumes from checkpoints (offsets saved in the database) instead of
    /// Kafka's commits.
    fn has_checkpoints(&self) -> bool {
        self.topic_store().is_some_and(|store| store.checkpoints().is_some())
    }

    /// Whether the subscription was paused at the last attach or report.
    /// The store withholds a paused one's replays.
    fn is_paused(&self) -> bool {
        let store = self.topic_store().and_then(TopicStore::checkpoints);
        store.is_some_and(|store| store.is_paused())
    }

    async fn attach(&self, inspector: &Inspector) -> Result<Session, StoreError> {
        let start = Instant::now();
        loop {
            let attach = async {
                let mut session = Session::new(self.try_attach(inspector).await?);
                session.is_paused = self.is_paused();
                self.read_peers(&session).await?;
                Ok(session)
            };

            match attach.await {
                Ok(session) => {
                    self.status.attached(&lock(&session.state));
                    return Ok(session);
                }
                Err(AttachError::Store(error)) => return Err(error),
                Err(AttachError::ClusterChanged(reason)) => self.status.cluster_changed(reason),
                Err(AttachError::Transient(reason)) if start.elapsed() > GRACE => {
                    self.status.topic_unavailable(Some(reason))
                }
                Err(AttachError::Transient(_)) => {}
            }
            Sleep.sleep(RETRY).await;
        }
    }

    async fn try_attach(&self, inspector: &Inspector) -> Result<TopicState, AttachError> {
        let topic = &self.configuration.topic;
        let (observed, partitions) = match inspector.identify().await {
            Ok(found) => found,
            Err(reason) => {
                self.record_missing_topic(inspector).await?;
                return Err(AttachError::Transient(reason));
            }
        };

        if let Some(replay) = &self.replay {
            pin_topic(&*self.inbox, replay.id(), &observed, Stage::Running)
                .await
                .map_err(AttachError::Transient)?;
        }

        let Some(store) = self.topic_store() else {
            return self.replay_state(observed).await;
        };

        self.start_if_new(&observed, partitions).await?;
        match store.attach(topic, self.group(), &observed, partitions).await? {
            AttachOutcome::Ready(state) => {
                self.pin_id_rule(false).await?;
                self.pin_union_format().await?;
                self.record_filter(store, inspector, &state).await?;
                self.adopt_moved_offsets(store, inspector, state).await
            }
            AttachOutcome::StaleMetadata => Err(AttachError::Transient(format!(
                "topic {topic} was recreated, but a broker still reports its old id; waiting for current metadata"
            ))),
            AttachOutcome::ClusterChanged(known) => Err(AttachError::ClusterChanged(format!(
                "the offsets of topic {topic} belong to cluster {known}, but the brokers belong to {}; correct the \
                 broker addresses, or accept the new cluster with `countersign subscriptions reset {}`",
                observed.cluster_id.unwrap_or_default(),
                self.consumer.id
            ))),
        }
    }

    /// The state of a session that keeps no checkpoints. A replay inherits the subscription's
    /// resets, so that both give a dead letter the same identity.
    async fn replay_state(&self, observed: TopicIdentity) -> Result<TopicState, AttachError> {
        let mut state = match self.inbox.topics() {
            Some(store) => {
                store
                    .checkpoint(&self.configuration.topic, self.group(), &MemberReport::default())
                    .await?
            }
            None => TopicState::default(),
        };
        state.stamp.identity = observed;
        state.recent_loss = None;

        for partition in state.partitions.values_mut() {
            partition.truncated = false;
        }
        Ok(state)
    }

    /// Resumes truncated partitions whose offset an administrator has set with Kafka's tools.
    async fn adopt_moved_offsets(
        &self,
        store: &dyn TopicStore,
        inspector: &Inspector,
        mut state: TopicState,
    ) -> Result<TopicState, AttachError> {
        let truncated = state
            .partitions
            .iter()
            .filter(|(_, partition)| partition.truncated)
            .map(|(partition, _)| *partition)
            .collect();

        for (partition, offsets) in
            inspector.offsets(truncated).await.map_err(AttachError::Transient)?
        {
            let known = state.partitions.entry(partition).or_default();
            if let Some(Commit { offset, stamp: None }) = offsets.commit
                && known.checkpoint != Some(offset)
            {
                store.adopt_offset(&self.configuration.topic, partition, offset).await?;
                (known.truncated, known.checkpoint) = (false, Some(offset));
            }
        }
        Ok(state)
    }

    /// Rechecks the topic's identity, which fetched records wait for.
    /// Returns if it changes or the session ends.
    async fn verify(&self, session: &Session, inspector: &Inspector) {
        let mut failing_since = None;
        while !session.is_ended() {
            let check = session.start_check();
            let start = Instant::now();

            let consult_store = async {
                if session.is_id_rule_unsaved() {
                    self.pin_id_rule(true).await.map_err(|error| {
                        format!("consumption is stalled until `id` is saved: {}", chain(&error))
                    })?;
                    session.id_rule_saved();
                }

                if !session.needs_peers() {
                    return Ok(());
                }

                self.read_peers(session).await.map_err(|error| {
                    let cause = chain(&error);
                    format!(
                        "consumption is stalled until the other replicas' contracts \
                             can be read: {cause}"
                    )
                })
            };

            match tokio::join!(inspector.identify(), consult_store) {
                (Ok((observed, _)), _) if is_outdated(session, &observed) => return,
                (Ok(_), Ok(())) => {
                    session.pass_check(check);
                    if failing_since.take().is_some() {
                        self.status.topic_unavailable(None);
                    }
                    Sleep.sleep(CHECK_SPACING.saturating_sub(start.elapsed())).await;
                    let _ =
                        tokio::time::timeout(REPORT_INTERVAL, session.attention.notified()).await;
                }
                (Err(reason), _) | (_, Err(reason)) => {
                    if failing_since.get_or_insert(start).elapsed() > GRACE {
                        self.status.topic_unavailable(Some(reason));
                    }
                    Sleep.sleep(RETRY).await;
                }
            }
        }
    }

    /// Measures lag and reports it to the store.
    /// Returns when an operator or another member has reset the subscription.
    async fn monitor(&self, session: &Session, inspector: &Inspector) -> Result<(), StoreError> {
        let mut filter_recorded = Instant::now();
        let mut changes = Changes::of(&*self.inbox);
        let mut reported = None::<(MemberReport, Instant)>;
        loop {
            Sleep.sleep(REPORT_INTERVAL).await;
            let report = self.measure(session, inspector).await;

            // While other replicas accept contracts that this one lacks, always report: time alone
            // makes that overdue.
            let has_changed = changes.any() || !lock(&session.peers).contracts.is_empty();
            reported.take_if(|(last, at)| {
                has_changed || *last != report || at.elapsed() >= IDLE_REPORT_INTERVAL
            });

            if let Some(store) = self.topic_store().filter(|_| reported.is_none()) {
                let topic = &self.configuration.topic;
                let group = self.group();
                let saved = match store.checkpoints() {
                    Some(checkpoints) => checkpoints.report_status(topic, group, &report).await,
                    None => store.checkpoint(topic, group, &report).await,
                };

                match saved {
                    Ok(state) if state.stamp != session.stamp => return Ok(()),
                    Ok(_) if self.is_paused() != session.is_paused => return Ok(()),
                    Ok(state) => {
                        self.status.checkpointed(&state);
                        // Recording our accepted contracts also expires those of stopped members,
                        // which can block us.
                        let is_due = filter_recorded.elapsed() >= RENEWAL_INTERVAL
                            || !lock(&session.peers).contracts.is_empty();
                        if is_due && self.record_filter(store, inspector, &state).await.is_ok() {
                            filter_recorded = Instant::now();
                        }

                        // If this read fails, the next report repeats it.
                        if has_changed && self.read_peers(session).await.is_ok() {
                            changes.polled();
                        }

                        reported = Some((report.clone(), Instant::now()));
                        *lock(&session.state) = state;
                    }
                    Err(error @ StoreError::Refused { .. }) => return Err(error),
                    // The partitions report an unavailable store.
                    Err(_) => {}
                }
            }

            // After a failed report, a second request would only wait for the store again.
            if reported.is_some() {
                self.save_delivery_counts().await;
            }

            // Update each partition's progress and lag in this process's status.
            let state = lock(&session.state);
            for partition in &report.partitions {
                if let Some((next, end)) = partition.offsets {
                    let saved = state.partitions.get(&partition.partition);
                    let stored = saved.map_or(0, |saved| saved.stored);
                    let checkpoint = saved.and_then(|saved| saved.checkpoint);
                    let next = checkpoint.filter(|_| self.has_checkpoints()).unwrap_or(next);

                    // A wait for another member has its own reason and limit.
                    let waits = lock(&session.waiting_for_peer).contains(&partition.partition);
                    self.status.measured(
                        partition.partition,
                        next,
                        next < end && !waits && !session.is_paused,
                    );

                    self.status.lags(
                        partition.partition,
                        (end - next).max(0).saturating_add_unsigned(stored),
                    );
                }
            }
        }
    }

    /// Saves the counts of successful and failed deliveries.
    /// Only charts use them, so errors are just logged.
    async fn save_delivery_counts(&self) {
        let Some(store) = self.topic_store().and_then(TopicStore::checkpoints) else {
            return;
        };

        let deliveries = &self.status.deliveries;
        let Some(counts) = lock(deliveries).start_write(Instant::now()) else {
            return;
        };

        let member = lock(deliveries).member;
        match store.save_delivery_counts(member, &counts).await {
            Ok(()) => lock(deliveries).mark_saved(&counts),
            Err(error) => tracing::debug!(
                subscription = self.consumer.id.as_str(),
                error = chain(&error),
                "cannot save the delivery counts; retrying"
            ),
        }
    }

    async fn measure(&self, session: &Session, inspector: &Inspector) -> MemberReport {
        let mut owned = self.status.partitions();
        // A deleted topic has no partitions to own, and its last reports would go on showing no
        // lag.
        if owned.is_empty()
            && !self.status.stall_reasons().is_empty()
            && inspector.is_missing().await
        {
            owned = lock(&session.state).partitions.keys().copied().collect();
        }

        let offsets = if self.has_checkpoints() {
            inspector.close_group_client();
            inspector.bounds(owned.clone()).await
        } else {
            inspector.offsets(owned.clone()).await
        };

        // Offsets count only if the topic is still the same after they were read.
        let offsets = match offsets {
            Ok(offsets)
                if inspector
                    .identify()
                    .await
                    .is_ok_and(|(observed, _)| !is_outdated(session, &observed)) =>
            {
                offsets
            }
            _ => BTreeMap::new(),
        };

        let wait = self.overdue_wait(session);
        self.status.waits_for_peer(wait.clone());
        let state = lock(&session.state);
        let report = |partition| PartitionReport {
            partition,
            offsets: offsets.get(&partition).map(|found| {
                // A commit must never become a checkpoint: after a restore it is ahead of the
                // database.
                let committed = state.resume_at(partition, found.commit.as_ref());
                let next = committed.filter(|_| !self.has_checkpoints());
                (next.unwrap_or(found.start), found.end)
            }),
            truncated: self.status.is_truncated(partition),
        };

        MemberReport {
            revision: session.stamp.revision,
            reason: self
                .status
                .stall_reasons()
                .into_iter()
                .next()
                .or(wait)
                .or_else(|| self.status.without_progress(DELIVERY_LIMIT))
                .or_else(|| session.is_paused.then(|| PAUSED.to_owned())),
            partitions: owned.into_iter().map(report).collect(),
        }
    }
}

/// Whether the topic has changed, or the brokers have begun to report an id that the session should
/// record.
fn is_outdated(session: &Session, observed: &TopicIdentity) -> bool {
    let known = &session.stamp.identity;
    known.change_to(observed).is_some() || (known.topic_id.is_none() && observed.topic_id.is_some())
}
