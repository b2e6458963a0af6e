//! Fault injection for tests of the binary. Only a `qualification` build contains it.
//!
//! `COUNTERSIGN_TEST_FAULT_FILE` names a file.
//! Writing `FAULT:TASK` to it injects the fault into that supervised task.

use crate::runtime::process::ProcessTimer;
use application_core::clock::Timer as _;
use futures_util::future::BoxFuture;
use inbound_operator_http::{Answer, Page};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

enum Interruption {
    Return,
    /// The task keeps all that it holds and is never polled again, as in a deadlock.
    Hang,
}

/// A status page whose handler panics, if fault injection is enabled.
pub(crate) fn panicking_page() -> Option<(&'static str, Page)> {
    let page: Page = Arc::new(|| -> Answer { panic!("injected fault") });
    file().map(|_| ("/panic", page))
}

/// Runs the task until the file names it.
pub(super) async fn inject(
    name: String,
    mut task: BoxFuture<'static, anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let Some(file) = file() else {
        return task.await;
    };

    let fault = async {
        loop {
            let text = std::fs::read_to_string(&file).unwrap_or_default();
            match text.strip_suffix(&name) {
                Some("panic:") => panic!("injected fault that quotes {text}"),
                Some("return:") => return anyhow::Ok(Interruption::Return),
                Some("hang:") => return Ok(Interruption::Hang),
                // Like an adapter's thread, which is never joined.
                Some("thread:") => {
                    let thread = std::thread::Builder::new().name("detached".to_owned());
                    thread.spawn(|| panic!("injected fault"))?;
                    std::future::pending().await
                }
                _ => ProcessTimer.sleep(POLL_INTERVAL).await,
            }
        }
    };

    let interruption = tokio::select! {
        ended = &mut task => return ended,
        interruption = fault => interruption?,
    };

    match interruption {
        Interruption::Return => Ok(()),
        Interruption::Hang => std::future::pending().await,
    }
}

fn file() -> Option<PathBuf> {
    std::env::var_os("COUNTERSIGN_TEST_FAULT_FILE").map(PathBuf::from)
}
