//! Limits a process to the topic verifications of the destinations that its relay serves. Another
//! service, or a refused process, would read the wrong cluster or lack the ACLs, and report events
//! as missing. A *verification* compares delivered events with the records in their topic.

use crate::PostgresStore;
use application_core::history::ports::verification::{ClaimedVerification, VerificationQueue};
use application_core::store::StoreError;
use domain_core::identity::CommandId;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

struct WorkerQueue {
    store: PostgresStore,
    worker: String,
    /// The number that identifies this process's latest run of a verification. Its runs do not
    /// overlap, so at the next claim, that one has ended or was interrupted.
    last_run: AtomicI64,
}

impl PostgresStore {
    /// The requested verifications of the destinations that the process named `worker` serves.
    #[doc(hidden)]
    pub fn verifications_of(&self, worker: &str) -> Arc<dyn VerificationQueue> {
        Arc::new(WorkerQueue {
            store: self.clone(),
            worker: worker.to_owned(),
            last_run: AtomicI64::default(),
        })
    }
}

#[async_trait::async_trait]
impl VerificationQueue for WorkerQueue {
    /// Releases an interrupted run, and claims the next verification, or the one with this id.
    async fn claim(
        &self,
        id: Option<&CommandId>,
    ) -> Result<Option<ClaimedVerification>, StoreError> {
        let next = self.store.run(async |mut tx| {
            let release = sqlx::query(include_str!("sql/release_verifications.sql"));
            tx.execute(release.bind(self.last_run.load(Ordering::Relaxed))).await?;
            let next = sqlx::query(include_str!("sql/next_verification.sql"))
                .bind(&self.worker)
                .bind(id.map(CommandId::as_str));
            tx.fetch_and_commit(next).await?.optional_scalar::<String>()
        });

        match next.await?.and_then(|id| CommandId::parse(id).ok()) {
            Some(id) => {
                (self.store).claim_verification(Some(&id), Some(&self.worker), &self.last_run).await
            }
            None => Ok(None),
        }
    }
}
