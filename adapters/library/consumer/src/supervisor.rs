//! Runs a member as a series of *sessions*, each with a new source. A session begins once `attach`
//! has compared the topic's identity (cluster id and topic id) with the one that the saved offsets
//! belong to. While it runs, that identity is rechecked and `monitor` reports lag. The member
//! starts over if the topic changes or the subscription is reset, paused or resumed.
//!
//! Invariant: a member joins its group only after the store has accepted the topic's identity.

use crate::attach::{GRACE, RETRY, attach};
use crate::cleanup::clean_up;
use crate::error::ConsumerError;
use crate::member::Member;
use crate::monitor::{Monitor, REPORT_INTERVAL};
use crate::session::Session;
use crate::shared::Shared;
use crate::source::{SourceFactory, TopicSource};
use crate::time::Sleep;
use crate::{filter, permanent};
use application_core::clock::Timer as _;
use application_core::inbox::consume::chain;
use application_core::stop::{Stopped, with_stop};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The shortest interval between identity checks, which bounds the load on the brokers.
const CHECK_SPACING: Duration = Duration::from_millis(10);

impl Member {
    /// Consumes until `stop` completes.
    pub async fn consume(
        &self,
        sources: &dyn SourceFactory,
        stop: impl Future<Output = ()>,
    ) -> Result<(), ConsumerError> {
        with_stop(stop, |stopped| self.run_sessions(sources, stopped)).await
    }

    async fn run_sessions(
        &self,
        sources: &dyn SourceFactory,
        mut stop: Stopped,
    ) -> Result<(), ConsumerError> {
        loop {
            let source =
                sources.open(self).map_err(|error| ConsumerError::Client(error.to_string()))?;
            let session = tokio::select! {
                () = &mut stop => return Ok(()),
                session = attach(self, &*source) => Arc::new(session.map_err(ConsumerError::Store)?),
            };

            let monitor = Monitor::new(self, &*source, &session);
            // The consumer's result. It stays `None` if a new session has to follow.
            let mut exit = None;
            let watch = async {
                exit = tokio::select! {
                    () = &mut stop => Some(Ok(())),
                    () = recheck_identity(self, &*source, &session) => None,
                    result = monitor.run() => result.err().map(Err),
                };
                session.end();
            };
            self.run_session(&*source, &session, watch).await?;

            if let Some(result) = exit {
                return result.map_err(ConsumerError::Store);
            }
            Sleep.sleep(RETRY).await;
        }
    }

    /// Runs the source until `stop` completes, a partition fails or the source ends by itself.
    async fn run_session(
        &self,
        source: &dyn TopicSource,
        session: &Arc<Session>,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<(), ConsumerError> {
        let (failed, mut failures) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared::new(self, session, source.dead_letters(session), failed));

        let mut failure = None;
        let stop = async {
            failure = tokio::select! {
                () = stop => None,
                failure = failures.recv() => failure,
                never = clean_up(self, source) => match never {},
                never = shared.keep_checkpoints() => match never {},
            };
        };
        let end = source.run(Arc::clone(&shared), Box::pin(stop)).await;

        // A refusal can arrive just after the session was ended for it.
        match failure.or_else(|| failures.try_recv().ok()) {
            Some(failure) => Err(failure),
            None => end,
        }
    }
}

/// Rechecks the topic's identity, which fetched records wait for.
/// Returns if it changes or the session ends.
async fn recheck_identity(member: &Member, source: &dyn TopicSource, session: &Session) {
    let mut failing_since = None;
    while !session.is_ended() {
        let check = session.start_check();
        let start = Instant::now();

        // Records can also wait for two things in the store: that the rule which gives other
        // producers' records an id is saved, and that the other members' contracts are read.
        let consult_store = async {
            if session.is_id_rule_unsaved() {
                permanent::pin_id_rule(member, permanent::IdRuleUse::Used).await.map_err(
                    |error| {
                        format!("consumption is stalled until `id` is saved: {}", chain(&error))
                    },
                )?;
                session.id_rule_saved();
            }

            if !session.needs_peers() {
                return Ok(());
            }

            filter::read_peers(member, session).await.map_err(|error| {
                let cause = chain(&error);
                format!(
                    "consumption is stalled until the other replicas' contracts \
                     can be read: {cause}"
                )
            })
        };

        let identify = async { source.identify().await.map_err(|error| error.to_string()) };
        match tokio::join!(identify, consult_store) {
            (Ok((observed, _)), _) if session.is_outdated(&observed) => return,
            (Ok(_), Ok(())) => {
                session.pass_check(check);
                if failing_since.take().is_some() {
                    member.status.topic_unavailable(None);
                }
                // The next check starts when a batch asks for one, or else after the interval.
                Sleep.sleep(CHECK_SPACING.saturating_sub(start.elapsed())).await;
                let _ = tokio::time::timeout(REPORT_INTERVAL, session.attention.notified()).await;
            }
            (Err(reason), _) | (_, Err(reason)) => {
                if failing_since.get_or_insert(start).elapsed() > GRACE {
                    member.status.topic_unavailable(Some(reason));
                }
                Sleep.sleep(RETRY).await;
            }
        }
    }
}
