//! Released paths whose code has moved.
//! The crate root re-exports them, and no other module imports them.

/// Capability cards: the features of this build, and the combinations that were qualified together.
pub mod cards {
    pub use crate::release::cards::{
        Card, Maturity, NotPromoted, QUALIFICATION, Tuple, cards, scenarios,
    };
}

/// The command line.
pub mod cli {
    pub use crate::commands::{Cli, run};
}

/// Health monitoring has moved to [`application_core::health`].
pub mod health {
    #![expect(deprecated, reason = "this module implements the deprecated types")]

    pub use application_core::health::{
        About, Finding, LaneReport, Level, Line, Reason, Report, Role,
    };

    use application_core::clock::Clock;
    use application_core::health::{HealthMonitor, HealthState};
    use application_core::relay::ports::{Broker, RouteProblem};
    use application_core::relay::{Observation, Observer};
    use domain_core::failure::Failure;
    use domain_core::instant::MonotonicInstant;
    use domain_core::lane::Lane;
    use outbound_telemetry::log_health;
    use std::sync::Arc;

    /// A [`HealthMonitor`] with its released method names.
    #[deprecated(note = "use `application_core::health::HealthMonitor`")]
    pub struct Health(HealthMonitor);

    /// A [`HealthState`] with its released method names.
    #[deprecated(note = "use `application_core::health::HealthState`")]
    #[derive(Debug, Default)]
    pub struct Standing(HealthState);

    #[expect(missing_docs, reason = "each method calls its documented successor")]
    impl Health {
        pub fn new(clock: Arc<dyn Clock>) -> Self {
            Self(HealthMonitor::new(clock))
        }

        pub fn report(&self) -> Report {
            self.0.report()
        }

        pub fn start(&self) {
            self.0.start();
        }

        pub fn look(&self, broker: &dyn Broker) {
            self.0.probe(broker);
        }

        pub fn count_trouble(&self, count: usize) {
            self.0.set_failed_events(count);
        }

        pub fn find(&self, source: &'static str, findings: Vec<Finding>) {
            self.0.set_findings(source, findings);
        }

        pub fn tell(&self) {
            log_health(self.0.take_log_lines());
        }

        pub fn tell_last(&self) {
            log_health(self.0.take_final_log_lines());
        }
    }

    impl Observer for Health {
        fn observe(&self, observation: Observation) {
            self.0.observe(observation);
        }

        fn observe_routes(&self, problems: &[RouteProblem]) {
            self.0.observe_routes(problems);
        }
    }

    #[expect(missing_docs, reason = "each method calls its documented successor")]
    impl Standing {
        pub fn observe(&mut self, observation: Observation, now: MonotonicInstant) {
            self.0.observe(observation, now);
        }

        pub fn start(&mut self) {
            self.0.start();
        }

        pub fn look(
            &mut self,
            now: MonotonicInstant,
            brokers: Result<(), Failure>,
            ready: impl Fn(&Lane) -> Result<(), Failure>,
        ) {
            self.0.probe(now, brokers, ready);
        }

        pub fn count_trouble(&mut self, now: MonotonicInstant, count: usize) {
            self.0.set_failed_events(now, count);
        }

        pub fn find(
            &mut self,
            now: MonotonicInstant,
            source: &'static str,
            findings: Vec<Finding>,
        ) {
            self.0.set_findings(now, source, findings);
        }

        pub fn reasons(&self, now: MonotonicInstant) -> Vec<Reason> {
            self.0.reasons(now)
        }

        pub fn tell(&mut self, now: MonotonicInstant) -> Vec<Line> {
            self.0.take_log_lines(now)
        }

        pub fn report(&mut self, now: MonotonicInstant) -> Report {
            self.0.report(now)
        }
    }
}
