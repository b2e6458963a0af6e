//! Reports a database that may be a copy, such as a staging clone, which would send production's
//! events again. Such a database is *refused*: it grants no relay a lease, so nothing is sent. With
//! Kafka, a database is also refused if its consumer groups have members of another database, its
//! *rival*. The same job reports subscriptions that no process serves.
//!
//! Invariant: the relay starts only after the consumer groups were inspected. From then on, the
//! database itself stops delivery while it is refused.

use super::kafka::inspect_groups;
use crate::runtime::database::Stores;
use crate::runtime::intervals::IntervalTimer;
use crate::runtime::{LiveProfile, Runtime};
use application_core::BrokerKind;
use application_core::clock::Timer as _;
use application_core::health::{Finding, HealthMonitor};
use application_core::inbox::consume::chain;
use application_core::inbox::ports::GroupStore as _;
use application_core::store::StoreError;
use application_core::watchdog::Liveness;
use domain_core::severity::code;
use inbound_messaging_kafka::{GroupSurvey, SurveyError};
use outbound_persistence_postgres::PostgresStore;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const JOB: &str = "database copy check";
/// The name under which this job replaces its findings in the health report.
const COPIES: &str = "database copies";
/// The interval while the relay is waiting or refused.
const RETRY: Duration = Duration::from_secs(1);
/// The interval otherwise.
const INTERVAL: Duration = Duration::from_secs(5);

struct CopyWatch {
    profile: LiveProfile,
    store: Arc<PostgresStore>,
    health: Arc<HealthMonitor>,
    survey: GroupSurvey,
}

/// Starts the checks. The returned channel receives its value when the relay may start; until then
/// the process is not ready.
pub(crate) fn spawn(
    runtime: &mut Runtime,
    live: &LiveProfile,
    stores: &Stores,
) -> oneshot::Receiver<()> {
    let profile = live.get();
    // The survey lists the groups' members. Its topic only limits the metadata that it fetches, and
    // need not exist.
    let topic = profile.destinations.first().map(|destination| destination.topic.as_str());
    let watch = CopyWatch {
        profile: live.clone(),
        store: stores.relay.clone(),
        health: runtime.health.clone(),
        survey: GroupSurvey::new(topic.unwrap_or("countersign")),
    };
    watch.health.set_findings(COPIES, vec![Finding::relay_starting()]);

    let (inspected, may_start) = oneshot::channel();
    (runtime.supervisor).spawn_background(JOB, watch.run(inspected));
    may_start
}

impl CopyWatch {
    /// Signals `inspected` after the first check, and then repeats the checks forever.
    async fn run(mut self, inspected: oneshot::Sender<()>) {
        let mut is_refused = self.first_check().await;
        let _ = inspected.send(());

        let health = self.health.clone();
        let job = health.job(JOB, None);
        loop {
            let mut round = job.call(self.report_unserved()).await;
            let pause = if is_refused { RETRY } else { INTERVAL };
            IntervalTimer.sleep(pause).await;
            // The relay reports an outage, and the last finding stays meanwhile.
            let must_inspect_groups = is_refused;
            match self.check(&job, must_inspect_groups).await {
                Ok(refused) => is_refused = refused,
                Err(SurveyError::Store(error)) => round = Err(error),
                Err(SurveyError::Brokers(_)) => {}
            }

            // Tell the health report whether this round's database calls succeeded.
            job.check(round);
        }
    }

    /// Retries until a check has finished, and returns whether the database is refused.
    async fn first_check(&mut self) -> bool {
        let job = self.health.watchdog().watch(JOB);
        loop {
            let must_inspect_groups = true;
            match self.check(&job, must_inspect_groups).await {
                Ok(is_refused) => return is_refused,
                Err(error) => self.report_wait(&error),
            }
            IntervalTimer.sleep(RETRY).await;
        }
    }

    /// Updates the finding, and returns whether the database is refused. Without
    /// `must_inspect_groups`, the groups are inspected only while this database has not joined one.
    async fn check(
        &mut self,
        job: &Liveness,
        must_inspect_groups: bool,
    ) -> Result<bool, SurveyError> {
        // `job.call` runs a call under the watchdog. `enter_service` returns the reason to suspect
        // a copy, or else records this process in the database.
        let refusal = match job.call(self.store.enter_service()).await? {
            Some(sign_of_copy) => Some(sign_of_copy.to_string()),
            None => self.refusal_by_rival(job, must_inspect_groups).await?,
        };

        let is_refused = refusal.is_some();
        self.health.set_findings(COPIES, Vec::from_iter(refusal.map(Finding::database_copy)));
        Ok(is_refused)
    }

    /// The refusal, if another database has precedence in a consumer group.
    async fn refusal_by_rival(
        &mut self,
        job: &Liveness,
        must_inspect_groups: bool,
    ) -> Result<Option<String>, SurveyError> {
        // Other brokers have no consumer groups, so a rival can only have been seen by a Kafka relay
        // on the same database.
        let profile = self.profile.get();
        let has_groups = profile.broker() == BrokerKind::Kafka;
        if has_groups && (must_inspect_groups || job.call(self.store.has_unjoined_group()).await?) {
            // The watchdog sets no limit here, because the time grows with the number of groups.
            job.unwatched(inspect_groups(&profile, &self.store, &mut self.survey)).await?;
        } else {
            self.survey.disconnect();
        }

        Ok(job.call(self.store.refusal()).await?.map(|refusal| refusal.to_string()))
    }

    /// Adds the reason for the delay to the finding that the relay is still starting.
    fn report_wait(&self, error: &SurveyError) {
        let code = match error {
            SurveyError::Store(_) => code::STORE_AWAY,
            SurveyError::Brokers(_) => code::BROKER_UNAVAILABLE,
        };
        let starting = Finding::relay_starting();
        let text = format!("{}: {}", starting.text, chain(error));
        let finding = Finding { code, text, ..starting };
        self.health.set_findings(COPIES, vec![finding]);
    }

    /// Reports the subscriptions that no process serves. Those of this profile are left out,
    /// because they have findings of their own when they cannot run.
    async fn report_unserved(&self) -> Result<(), StoreError> {
        let unserved = self.store.unserved_subscriptions().await?;
        let own = &self.profile.get().subscriptions;
        let findings = unserved
            .iter()
            .filter(|(name, _)| {
                own.iter().all(|subscription| subscription.consumer.as_str() != name)
            })
            .map(|(name, records)| Finding::subscription_unserved(name, *records));
        (self.health).set_findings("unserved subscriptions", findings.collect());
        Ok(())
    }
}
