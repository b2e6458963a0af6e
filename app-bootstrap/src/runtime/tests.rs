//! Tests how the supervisor reports a task that dies, and how it shuts tasks down. They run without
//! the process-wide panic hook, which `tests/it/runtime/supervision.rs` covers.

use super::panics::Panic;
use super::supervisor::Supervisor;
use futures_util::FutureExt as _;
use std::future::pending;
use tokio::sync::{oneshot, watch};

fn supervisor() -> Supervisor {
    let (_, no_panics) = watch::channel(None);
    Supervisor::new(no_panics)
}

/// Supervises the task beside a healthy one, and returns the reported cause of its end.
async fn failure_of(task: impl Future<Output = anyhow::Result<()>> + Send + 'static) -> String {
    let mut supervisor = supervisor();
    supervisor.spawn_background("healthy", pending());
    supervisor.spawn_worker("relay", task);
    let failure = supervisor.failure().await;
    assert_eq!(failure.task, "relay");
    failure.cause
}

#[tokio::test]
async fn reports_an_error_with_its_chain() {
    let error = anyhow::anyhow!("disk full").context("cannot write");
    let cause = failure_of(async { Err(error) }).await;
    assert_eq!(cause, "failed: cannot write: disk full");
}

#[tokio::test]
async fn reports_a_return_before_shutdown() {
    let cause = failure_of(async { Ok(()) }).await;
    assert_eq!(cause, "returned before shutdown");
}

#[tokio::test]
async fn reports_a_panic_with_its_message_only_if_that_is_a_literal() {
    let cause = failure_of(async { panic!("broken invariant") }).await;
    assert_eq!(cause, "panicked: broken invariant");

    let payload = String::from("card 4111");
    let cause = failure_of(async move { panic!("cannot parse {payload}") }).await;
    assert_eq!(cause, "panicked: message withheld because it may contain data");
}

#[tokio::test]
async fn reports_a_panic_outside_its_own_tasks() {
    let (hook, panics) = watch::channel(None);
    let mut supervisor = Supervisor::new(panics);
    assert!(supervisor.failure().now_or_never().is_none());

    hook.send_replace(Some(Panic {
        task: "thread kafka-reports".to_owned(),
        cause: "panicked".to_owned(),
    }));
    assert_eq!(supervisor.failure().await.task, "thread kafka-reports");
}

#[tokio::test]
async fn shutdown_aborts_background_tasks_and_waits_for_workers() {
    let mut supervisor = supervisor();
    // The channel closes when the background task is aborted.
    let (alive, aborted) = oneshot::channel::<()>();
    supervisor.spawn_background("retention", async move {
        let _alive = alive;
        pending().await
    });

    let (drain, mut drained) = oneshot::channel();
    let stopped = supervisor.stopped();
    supervisor.spawn_worker("relay", async move {
        stopped.await;
        assert!(aborted.await.is_err());
        drain.send(()).unwrap();
        Ok(())
    });
    tokio::task::yield_now().await;
    assert!(supervisor.failure().now_or_never().is_none());

    supervisor.shutdown().await.unwrap();
    assert_eq!(drained.try_recv(), Ok(()));
}

#[tokio::test]
async fn shutdown_reports_a_worker_that_fails_while_draining() {
    let mut supervisor = supervisor();
    let stopped = supervisor.stopped();
    supervisor.spawn_worker("relay", async move {
        stopped.await;
        anyhow::bail!("cannot flush")
    });
    let failure = supervisor.shutdown().await.unwrap_err();
    assert_eq!(failure.to_string(), "relay failed: cannot flush; see runbooks/TASK_FAILED.md");
}
