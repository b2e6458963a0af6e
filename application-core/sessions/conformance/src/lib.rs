//! The specification of the [`CommandStore`] port: a suite that every store must pass.
//! Other crates use it only in tests.
#![forbid(unsafe_code)]

pub mod suite;

use sessions_core::ports::CommandStore;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The store under test. Each case gets an empty one.
#[async_trait::async_trait]
pub trait Subject: Send + Sync {
    /// Sessions and their commands.
    fn commands(&self) -> &dyn CommandStore;

    /// The same command store, as a restarted process opens it.
    async fn restarted(&self) -> Arc<dyn CommandStore>;

    /// Simulates elapsed time, so that leases expire.
    async fn pass(&self, time: Duration);
}

/// A case of the suite. It panics on failure.
pub type Case = for<'s> fn(&'s dyn Subject) -> Pin<Box<dyn Future<Output = ()> + 's>>;

/// Generates a test for each case. `$run` receives the [`Case`], and runs it on a new [`Subject`].
#[macro_export]
macro_rules! command_store {
    ($run:path) => {
        $crate::command_store!($run; run_admission run_retry run_conflict run_outcome
            run_uncertain run_replay run_cursor run_restart run_capacity);
    };
    ($run:path; $($case:ident)+) => {$(
        #[test]
        fn $case() {
            $run(|subject| Box::pin($crate::suite::$case(subject)));
        }
    )+};
}
