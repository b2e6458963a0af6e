//! Ways for a faulty handler to misuse its transaction.
//! Every caller of handlers is tested with all of them.

use sqlx::{Acquire as _, AssertSqlSafe, Database, Executor, Pool, Transaction};
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// A handler's error.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Each handler writes its effect once, and does this too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misbehaviour {
    /// It behaves correctly, as a control.
    Nothing,
    /// Not a fault: it rolls a failed statement back to a savepoint.
    UsesSavepoint,
    /// Cancels a nested `begin()`, as a timeout would. sqlx then rolls the whole transaction back.
    CancelsBegin,
    /// Cancels a nested `begin()` before its write, which then commits by itself.
    CancelsBeginFirst,
    /// Rolls back, and continues in a new transaction.
    RollsBack,
    /// Commits, and continues in a new transaction.
    Commits,
    /// Like `Commits`, but ignores whether the commit failed.
    CommitsBlindly,
    /// Like `Commits`, and then returns an error.
    CommitsAndFails,
    /// Sends COMMIT as SQL, which the driver does not notice.
    SendsCommit,
    /// Sends ROLLBACK as SQL, which the driver does not notice.
    SendsRollback,
    /// Ignores a failed statement.
    SwallowsError,
    /// Panics on every call.
    Panics,
    /// Never returns.
    Hangs,
    /// Blocks its thread briefly. Needs a runtime with several threads.
    BlocksThread,
}

impl Misbehaviour {
    /// Every misbehaviour.
    pub const ALL: [Self; 14] = [
        Self::Nothing,
        Self::UsesSavepoint,
        Self::CancelsBegin,
        Self::CancelsBeginFirst,
        Self::RollsBack,
        Self::Commits,
        Self::CommitsBlindly,
        Self::CommitsAndFails,
        Self::SendsCommit,
        Self::SendsRollback,
        Self::SwallowsError,
        Self::Panics,
        Self::Hangs,
        Self::BlocksThread,
    ];

    /// A name that is valid in ids.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// The misbehaviour whose name is one of the words of `id`.
    pub fn named_in(id: &str) -> Option<Self> {
        let is_named = |candidate: &Self| id.split(['-', '.']).any(|word| word == candidate.name());
        Self::ALL.into_iter().find(is_named)
    }

    /// Whether it tries to commit.
    pub fn commits(self) -> bool {
        matches!(
            self,
            Self::Commits | Self::CommitsBlindly | Self::CommitsAndFails | Self::SendsCommit
        )
    }

    /// Runs the statement `effect`, and misbehaves. New transactions come from `pool`.
    ///
    /// # Errors
    /// The error that the handler should return.
    #[expect(clippy::disallowed_methods, reason = "one handler blocks on purpose")]
    pub async fn perform<DB: Database>(
        self,
        tx: &mut Transaction<'static, DB>,
        pool: &Pool<DB>,
        effect: String,
    ) -> Result<(), Error>
    where
        for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
    {
        if self == Self::CancelsBeginFirst {
            cancel_begin(tx).await?;
        }

        (&mut **tx).execute(AssertSqlSafe(effect)).await?;
        match self {
            Self::UsesSavepoint => {
                let mut nested = tx.begin().await?;
                drop((&mut *nested).execute("SELECT * FROM missing").await);
                nested.rollback().await?;
            }
            Self::CancelsBegin => cancel_begin(tx).await?,
            Self::Nothing | Self::CancelsBeginFirst => {}
            Self::RollsBack => std::mem::replace(tx, pool.begin().await?).rollback().await?,
            Self::Commits => std::mem::replace(tx, pool.begin().await?).commit().await?,
            Self::CommitsBlindly => drop(std::mem::replace(tx, pool.begin().await?).commit().await),
            Self::CommitsAndFails => {
                std::mem::replace(tx, pool.begin().await?).commit().await?;
                return Err("the handler fails after its commit".into());
            }
            Self::SendsCommit => drop((&mut **tx).execute("COMMIT").await?),
            Self::SendsRollback => drop((&mut **tx).execute("ROLLBACK").await?),
            Self::SwallowsError => drop((&mut **tx).execute("SELECT * FROM missing").await),
            Self::Panics => panic!("the handler panics on purpose"),
            Self::Hangs => std::future::pending().await,
            Self::BlocksThread => {
                tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(200)));
            }
        }
        Ok(())
    }
}

/// Drops a nested `begin()` while it waits for the database.
///
/// # Errors
/// The database failed.
pub async fn cancel_begin<DB: Database>(tx: &mut Transaction<'_, DB>) -> sqlx::Result<()> {
    loop {
        let begun = pin!(tx.begin()).poll(&mut Context::from_waker(Waker::noop()));
        match begun {
            Poll::Pending => return Ok(()),
            Poll::Ready(nested) => nested?.commit().await?,
        }
    }
}
