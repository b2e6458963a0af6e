//! Blocking requests from async code.

/// Runs a blocking request on a thread that ends with it; `None` if that could not be started, or
/// has panicked. Frequent short requests would keep every thread of the runtime's blocking pool
/// alive after a burst.
pub async fn on_thread<T: Send + 'static>(
    request: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (reply, replied) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("kafka-request".to_owned());
    thread.spawn(move || drop(reply.send(request()))).ok()?;
    replied.await.ok()
}
