//! Observes every panic in the process, including those in tasks and threads that adapters and
//! drivers start.
//!
//! Invariant: a formatted panic message is never printed, because it can quote a payload or a
//! secret.

use inbound_cli::print_stderr;
use inbound_operator_http::is_handling_request;
use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::sync::OnceLock;
use tokio::sync::watch;

tokio::task_local! {
    /// The name of the supervised task that is being polled.
    pub(super) static TASK_NAME: String;
}

/// A panic, with the task or thread that it ended.
#[derive(Debug, Clone)]
pub(super) struct Panic {
    pub(super) task: String,
    pub(super) cause: String,
}

/// Holds the process's first fatal panic. The first call replaces the panic hook.
///
/// A panic in an HTTP request is not fatal.
/// It only closes that connection, so that a client cannot stop delivery.
pub(super) fn subscribe() -> watch::Receiver<Option<Panic>> {
    static FIRST: OnceLock<watch::Sender<Option<Panic>>> = OnceLock::new();
    let install = || {
        let first = watch::Sender::new(None);
        let sender = first.clone();
        std::panic::set_hook(Box::new(move |info| report(info, &sender)));
        first
    };
    FIRST.get_or_init(install).subscribe()
}

/// The panic's message if it is a literal, which cannot contain data.
pub(super) fn message(payload: &(dyn Any + Send)) -> &'static str {
    let literal = payload.downcast_ref::<&'static str>().copied();
    literal.unwrap_or("message withheld because it may contain data")
}

fn report(info: &PanicHookInfo<'_>, first: &watch::Sender<Option<Panic>>) {
    let location = info.location().map(|location| format!(" at {location}"));
    let cause = format!("panicked{}: {}", location.unwrap_or_default(), message(info.payload()));
    let is_fatal = !is_handling_request();
    let task = match TASK_NAME.try_with(String::clone) {
        Ok(name) => name,
        Err(_) if is_fatal => format!("thread {}", std::thread::current().name().unwrap_or("?")),
        Err(_) => "HTTP request".to_owned(),
    };

    // This bypasses the buffered log, because a panic in a C library's callback aborts the process.
    print_stderr(format_args!("{task} {cause}"));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        print_stderr(format_args!("backtrace:\n{backtrace}"));
    }
    if is_fatal {
        first.send_modify(|first| {
            first.get_or_insert(Panic { task, cause });
        });
    }
}
