//! Calls an application's adapters, so that a panic or a hang in one does not stop the executor.

use super::Error;
use application_core::Cause;
use application_core::clock::Timer;
use futures_util::FutureExt as _;
use futures_util::future::select;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A panic's own message may quote a payload, so only the kind of adapter is kept.
#[derive(Debug, thiserror::Error)]
#[error("the {0} panicked")]
pub(super) struct Panicked(&'static str);

impl From<Panicked> for Error {
    fn from(panicked: Panicked) -> Self {
        Self::Unavailable(panicked.to_string())
    }
}

/// Calls a synchronous adapter of this kind.
pub(super) fn catch_panic<T>(kind: &'static str, call: impl FnOnce() -> T) -> Result<T, Panicked> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|_| Panicked(kind))
}

/// Calls an asynchronous adapter within its time limit.
pub(super) async fn contain_async<T>(
    timer: &dyn Timer,
    limit: Option<Duration>,
    call: impl Future<Output = Result<T, Cause>>,
) -> Result<T, Cause> {
    let call = AssertUnwindSafe(call)
        .catch_unwind()
        .map(|result| result.unwrap_or_else(|_| Err(Panicked("adapter").into())));
    let limit = limit.unwrap_or(TIMEOUT);
    let timeout = async {
        timer.sleep(limit).await;
        Err(format!("the adapter timed out after {limit:?}").into())
    };
    select(pin!(call), pin!(timeout)).await.factor_first().0
}
