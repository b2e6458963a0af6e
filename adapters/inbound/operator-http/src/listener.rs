//! The TCP listener for the HTTP endpoints.
//!
//! Invariant: a slow client holds at most one request slot per connection, for a bounded time. A
//! connection gets a slot only after sending complete headers, and the oldest connection without
//! one is closed when too many are waiting. Each connection serves one request, since a client that
//! pipelines without reading would stall the next response.

use crate::limits::{MAX_REQUESTS, SessionLimits};
use crate::request_scope;
use axum::Router;
use axum::extract::Request;
use axum::http::HeaderValue;
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::response::Response;
use axum::serve::Listener;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{AbortHandle, JoinHandle, JoinSet};
use tokio::time::timeout;
use tower::ServiceExt as _;

/// The limit for connections that are still sending headers or waiting for a slot.
const MAX_WAITING: usize = 256;
/// The timeout for reading request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// Allows one minute for the request and one for the client to read the response.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(2 * 60);
/// Extra lifetime for a Server-Sent Events stream, which only an authenticated client can open.
const STREAM_EXTENSION: Duration = Duration::from_secs(13 * 60);
/// The maximum size of the request headers.
const MAX_HEADER_BYTES: usize = 64 * 1024;

/// An HTTP server. Dropping it stops the listener and aborts the requests in flight.
#[derive(Debug)]
pub struct OperatorServer {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl OperatorServer {
    /// Binds the address and starts serving. Requires a tokio runtime.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub async fn start(address: SocketAddr, router: Router) -> io::Result<Self> {
        Self::start_for_sessions(address, router, SessionLimits::default()).await
    }

    /// Like [`start`](Self::start), with a further request slot for each *follower* (a WebSocket
    /// or an event stream) above the default, because an event stream keeps its slot.
    ///
    /// # Errors
    /// The address cannot be bound.
    #[doc(hidden)]
    pub async fn start_for_sessions(
        address: SocketAddr,
        router: Router,
        limits: SessionLimits,
    ) -> io::Result<Self> {
        let extra_followers = limits.followers.saturating_sub(SessionLimits::default().followers);
        let slots = MAX_REQUESTS + extra_followers as usize;

        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        Ok(Self { address, task: tokio::spawn(accept(listener, router, slots)) })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for OperatorServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Serves each new connection in a task of its own, and at most `slots` requests at once.
async fn accept(mut listener: TcpListener, router: Router, slots: usize) {
    let slots = Arc::new(Semaphore::new(slots));
    let mut serving = JoinSet::new();
    // The connections that have no slot yet, oldest first, each with the handle that closes it.
    let mut waiting: VecDeque<(Weak<Slot>, AbortHandle)> = VecDeque::new();
    loop {
        // Unlike tokio's `accept`, axum's backs off when file descriptors run out.
        let (stream, _) = Listener::accept(&mut listener).await;
        // Free the tasks of closed connections.
        while serving.try_join_next().is_some() {}

        // Nagle's algorithm would hold a small message back until the client has acknowledged the
        // one before. This fails only for a connection that is already broken.
        let _ = stream.set_nodelay(true);

        // The references are weak so that a slot is released as soon as its connection ends.
        waiting.retain(|(slot, _)| {
            let slot = slot.upgrade();
            slot.is_some_and(|slot| slot.get().is_none())
        });

        if waiting.len() == MAX_WAITING
            && let Some((_, oldest)) = waiting.pop_front()
        {
            oldest.abort();
        }

        let slot = Arc::new(Slot::new());
        let weak = Arc::downgrade(&slot);
        let connection = serve(stream, router.clone(), CONNECTION_LIFETIME, slots.clone(), slot);
        waiting.push_back((weak, serving.spawn(request_scope::scope(connection))));
    }
}

/// A connection's permit, held from the arrival of its headers until it closes.
type Slot = OnceLock<OwnedSemaphorePermit>;

/// Serves one request, after waiting for a slot.
async fn serve(
    stream: TcpStream,
    router: Router,
    lifetime: Duration,
    slots: Arc<Semaphore>,
    slot: Arc<Slot>,
) {
    let streaming = Arc::new(AtomicBool::new(false));
    let streaming_flag = Arc::clone(&streaming);
    // Notes whether the response is an event stream, and ends the connection after it.
    let finish = move |mut response: Response| {
        let kind = response.headers().get(CONTENT_TYPE);
        let is_stream = kind.is_some_and(|kind| kind == "text/event-stream");
        streaming_flag.store(is_stream, Ordering::Relaxed);
        // A WebSocket upgrade has already set its own `Connection` header.
        let close = HeaderValue::from_static("close");
        response.headers_mut().entry(CONNECTION).or_insert(close);
        response
    };

    let service = service_fn(move |request: Request<Incoming>| {
        let router = router.clone();
        let slots = slots.clone();
        let slot = slot.clone();
        let finish = finish.clone();
        async move {
            let permit = slots.acquire_owned().await;
            // A connection has one request, so the slot is set only once.
            let _ = slot.set(permit.expect("the semaphore is never closed"));
            router.oneshot(request).await.map(finish)
        }
    });

    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection.with_upgrades());

    // Connection errors are ignored: they concern only this client.
    if timeout(lifetime, connection.as_mut()).await.is_err() && streaming.load(Ordering::Relaxed) {
        let _ = timeout(STREAM_EXTENSION, connection).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn disconnects_a_client_that_does_not_read() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();

        // Larger than the socket buffers.
        let router = Router::new().route("/", get(async || vec![0_u8; 64 * 1024 * 1024]));
        let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
        client.write_all(request).await.unwrap();
        let slots = Arc::new(Semaphore::new(1));
        let lifetime = Duration::from_millis(200);
        let served = serve(stream, router, lifetime, slots, Arc::default());
        timeout(Duration::from_secs(10), served).await.unwrap();
    }
}
