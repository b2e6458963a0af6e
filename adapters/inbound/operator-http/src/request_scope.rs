//! Marks the code that runs for one client, so that a panic hook can tell a failed request from a
//! failed process.

tokio::task_local! {
    static REQUEST: ();
}

/// Whether the calling code is handling an HTTP request or a WebSocket.
/// A panic there only closes that connection.
pub fn is_handling_request() -> bool {
    REQUEST.try_with(|()| ()).is_ok()
}

/// Runs a future on behalf of a client.
pub(crate) fn scope<F: Future>(future: F) -> impl Future<Output = F::Output> {
    REQUEST.scope((), future)
}
