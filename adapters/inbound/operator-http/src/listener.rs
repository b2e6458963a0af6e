//! The TCP listener of all that is answered on an address.
//!
//! Invariant: a slow or greedy client holds one of a bounded number of places for a bounded time. Whoever has sent no
//! whole head has no place, and keeps nobody from one: the oldest of them makes room. Each connection has one request: whoever sends more at once and reads nothing would keep the next answer open.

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

/// Requests that are answered at once; further ones wait.
const PLACES: usize = 256;
/// Connections without a place: their request's head has not arrived, or it waits for one.
const WITHOUT: usize = 256;
/// What the head of a request may take.
const HEAD_TIME: Duration = Duration::from_secs(15);
/// What a connection may last: its request has a minute at most, the rest is for reading the answer.
const LONGEST: Duration = Duration::from_secs(2 * 60);
/// What it may last beyond that where events are followed, which nobody can who has no token.
const FOLLOWED: Duration = Duration::from_secs(13 * 60);
/// Bytes of a request's head.
const HEAD_BYTES: usize = 64 * 1024;

/// Serves until it is dropped; what is under way ends with it.
#[derive(Debug)]
pub struct OperatorServer {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl OperatorServer {
    /// Listens. Needs a runtime.
    ///
    /// # Errors
    /// When the system refuses the address.
    pub async fn start(address: SocketAddr, router: Router) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self {
            address: listener.local_addr()?,
            task: tokio::spawn(accept(listener, router)),
        })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for OperatorServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(mut listener: TcpListener, router: Router) {
    let places = Arc::new(Semaphore::new(PLACES));
    let mut serving = JoinSet::new();
    let mut without: VecDeque<(Weak<Place>, AbortHandle)> = VecDeque::new();
    loop {
        // This one waits a little when there are no more files to open.
        let (stream, _) = Listener::accept(&mut listener).await;
        while serving.try_join_next().is_some() {}
        // Held weakly, so that a place is free when its connection ends.
        without.retain(|(place, _)| {
            let place = place.upgrade();
            place.is_some_and(|place| place.get().is_none())
        });
        if without.len() == WITHOUT
            && let Some((_, oldest)) = without.pop_front()
        {
            oldest.abort();
        }
        let place = Arc::new(Place::new());
        let weak = Arc::downgrade(&place);
        let answer = answer(stream, router.clone(), LONGEST, places.clone(), place);
        without.push_back((weak, serving.spawn(request_scope::scope(answer))));
    }
}

/// What a connection holds from its request's head on, until it ends.
type Place = OnceLock<OwnedSemaphorePermit>;

/// Answers one request, once there is a place for it.
async fn answer(
    stream: TcpStream,
    router: Router,
    longest: Duration,
    places: Arc<Semaphore>,
    place: Arc<Place>,
) {
    let followed = Arc::new(AtomicBool::new(false));
    let goes_on = Arc::clone(&followed);
    let close = move |mut answer: Response| {
        let kind = answer.headers().get(CONTENT_TYPE);
        let follows = kind.is_some_and(|kind| kind == "text/event-stream");
        goes_on.store(follows, Ordering::Relaxed);
        // What becomes a WebSocket says so itself.
        let close = HeaderValue::from_static("close");
        answer.headers_mut().entry(CONNECTION).or_insert(close);
        answer
    };
    let service = service_fn(move |request: Request<Incoming>| {
        let (router, places, place) = (router.clone(), places.clone(), place.clone());
        let close = close.clone();
        async move {
            let free = places.acquire_owned().await;
            // There is one request, and so one place.
            let _ = place.set(free.expect("the semaphore is never closed"));
            router.oneshot(request).await.map(close)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIME)
        .max_buf_size(HEAD_BYTES)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection.with_upgrades());
    // How it ended the client knows.
    if timeout(longest, connection.as_mut()).await.is_err() && followed.load(Ordering::Relaxed) {
        let _ = timeout(FOLLOWED, connection).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use tokio::io::AsyncWriteExt as _;

    #[tokio::test]
    async fn whoever_does_not_read_is_left() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        // More than the system keeps for a client.
        let router = Router::new().route("/", get(async || vec![0_u8; 64 * 1024 * 1024]));
        let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
        client.write_all(request).await.unwrap();
        let places = Arc::new(Semaphore::new(1));
        let longest = Duration::from_millis(200);
        let answered = answer(stream, router, longest, places, Arc::default());
        timeout(Duration::from_secs(10), answered).await.unwrap();
    }
}
