//! Checks that the database is not a copy of one that is in service, and reports subscriptions that
//! no process serves. A copy, such as a staging clone, would publish events again. It is *refused*
//! if its consumer groups have members of the original database.
//!
//! Invariant: the relay starts only after the consumer groups were inspected. From then on, the
//! database itself closes the lanes while it is refused.

use crate::brokers::kafka::login::connection;
use crate::brokers::kafka::producer::configuration;
use crate::brokers::kafka::topics::group;
use crate::brokers::log::pause_if_copied;
use crate::runtime::database::Stores;
use crate::runtime::intervals::IntervalTimer;
use crate::runtime::{LiveProfile, Runtime};
use application_core::BrokerKind;
use application_core::clock::Timer as _;
use application_core::health::{Finding, HealthMonitor};
use application_core::inbox::consume::chain;
use application_core::store::StoreError;
use application_core::watchdog::Liveness;
use domain_core::severity::code;
use inbound_messaging_kafka::{GroupSurvey, SurveyError};
use outbound_persistence_postgres::PostgresStore;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const JOB: &str = "database copy check";
/// The source of the findings about copies.
const COPIES: &str = "database copies";
/// The interval while the relay is waiting or refused.
const RETRY: Duration = Duration::from_secs(1);
/// The interval otherwise.
const INTERVAL: Duration = Duration::from_secs(5);

struct Watch {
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
    let topic = profile.destinations.first().map(|destination| destination.topic.as_str());
    let watch = Watch {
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

impl Watch {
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
            match self.check(&job, is_refused).await {
                Ok(refused) => is_refused = refused,
                Err(SurveyError::Store(error)) => round = Err(error),
                Err(SurveyError::Brokers(_)) => {}
            }
            job.check(round);
        }
    }

    /// Retries until a check has finished, and returns whether the database is refused.
    async fn first_check(&mut self) -> bool {
        let job = self.health.watchdog().watch(JOB);
        loop {
            match self.check(&job, true).await {
                Ok(is_refused) => return is_refused,
                Err(error) => self.report_wait(&error),
            }
            IntervalTimer.sleep(RETRY).await;
        }
    }

    /// Updates the finding, and returns whether the database is refused.
    async fn check(&mut self, job: &Liveness, inspect: bool) -> Result<bool, SurveyError> {
        // Other brokers have no consumer groups, so a copy is refused only because of a Kafka relay
        // on the same database.
        let has_groups = self.profile.get().broker() == BrokerKind::Kafka;
        if has_groups && (inspect || job.call(self.store.has_unjoined_group()).await?) {
            // Its time grows with the number of groups.
            job.unwatched(self.inspect_groups()).await?;
        } else {
            self.survey.disconnect();
        }

        // Entering service removes the sign of a restored dump.
        if inspect {
            job.call(pause_if_copied(&self.profile.get(), &self.store)).await?;
        }

        let refusal = job.call(self.store.enter_service()).await?;
        let findings =
            refusal.iter().map(ToString::to_string).map(Finding::database_copy).collect();
        self.health.set_findings(COPIES, findings);
        Ok(refusal.is_some())
    }

    /// Uses a subscription's login for its own group, and the relay's for any other.
    async fn inspect_groups(&mut self) -> Result<(), SurveyError> {
        let profile = &*self.profile.get();
        let mut groups = Vec::new();
        for subscription in &profile.subscriptions {
            groups.push(group(profile, &self.store, subscription).await?);
        }

        let login = |name: &str| {
            let mut subscriptions = groups.iter().zip(&profile.subscriptions);
            let login = match subscriptions.find(|(group, _)| *group == name) {
                Some((_, own)) => connection(profile, &profile.subscription_login(own)),
                None => configuration(profile).map(|relay| relay.connection),
            };
            login.map_err(|error| format!("{error:#}"))
        };
        self.survey.run(&*self.store, &groups, &login).await
    }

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

    /// The profile's own subscriptions have findings of their own when they cannot run.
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
