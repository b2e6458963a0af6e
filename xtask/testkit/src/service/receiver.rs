//! A webhook receiver whose answers a test or benchmark scripts.

use crate::service::app::{TestApp, within};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Executor as _};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

/// One webhook request.
pub struct Request {
    /// The request line and the headers.
    pub head: String,
    /// The id of the entity that the event is about.
    pub aggregate: String,
    /// The event's number within its aggregate.
    pub sequence: u64,
    pub at: Instant,
    pub accepted: bool,
}

/// Returns the status line, and any headers, for an aggregate, its sequence number and the number
/// of earlier requests.
type Script = Box<dyn Fn(&str, u64, usize) -> &'static str + Send>;

pub struct Receiver {
    pub address: SocketAddr,
    /// Responses are withheld while this is true.
    pub stalled: watch::Sender<bool>,
    latency: Duration,
    script: Mutex<Script>,
    requests: Mutex<Vec<Request>>,
}

impl Receiver {
    /// A script's answer that closes the connection without a response.
    pub const DROP: &'static str = "drop";
    /// A script's answer that keeps the connection open and never responds.
    pub const HANG: &'static str = "hang";

    /// Starts a receiver that accepts every request after `latency`.
    pub fn start(latency: Duration) -> Arc<Self> {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(1_024).unwrap();
        let receiver = Arc::new(Self {
            address: listener.local_addr().unwrap(),
            stalled: watch::Sender::new(false),
            latency,
            script: Mutex::new(Box::new(|_, _, _| "200 OK")),
            requests: Mutex::default(),
        });
        let serving = Arc::clone(&receiver);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&serving).serve(BufReader::new(stream)));
            }
        });
        receiver
    }

    /// Adds a subscription to the app's configuration file, which makes it post events here.
    pub fn subscribe(&self, app: &TestApp, name: &str, settings: &str) {
        let table = format!(
            "[subscriptions.{name}]\ndestination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]\n\
             url = \"http://{}/events\"\nsecret = \"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n{settings}\n[kafka]",
            self.address
        );
        app.edit("[kafka]", &table);
    }

    /// Sets the script. It gets the aggregate and the total number of earlier requests, and returns
    /// a status such as `200 OK`, [`Self::DROP`] or [`Self::HANG`].
    pub fn answer(&self, script: impl Fn(&str, usize) -> &'static str + Send + 'static) {
        *self.script.lock().unwrap() =
            Box::new(move |aggregate, _, earlier| script(aggregate, earlier));
    }

    /// Like [`Self::answer`], with a script that gets the event's sequence number.
    pub fn answer_by_sequence(&self, script: impl Fn(u64) -> &'static str + Send + 'static) {
        *self.script.lock().unwrap() = Box::new(move |_, sequence, _| script(sequence));
    }

    pub fn requests(&self) -> MutexGuard<'_, Vec<Request>> {
        self.requests.lock().unwrap()
    }

    /// Waits until this many requests were, or are about to be, accepted.
    pub async fn accepts(&self, count: usize) {
        let accepted = || self.requests().iter().filter(|request| request.accepted).count();
        within(Duration::from_secs(180), "requests are accepted", async || {
            (accepted() >= count).then_some(())
        })
        .await;
    }

    pub fn assert_each_once_in_order(&self) {
        let mut last = BTreeMap::new();
        for request in self.requests().iter().filter(|request| request.accepted) {
            let previous = last.insert(request.aggregate.clone(), request.sequence);
            assert!(previous < Some(request.sequence), "{}", request.aggregate);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the receiver's simulated work")]
    async fn serve(self: Arc<Self>, mut stream: BufReader<TcpStream>) -> Option<()> {
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                stream.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
            }

            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
            let mut body = vec![0; length.parse().ok()?];
            stream.read_exact(&mut body).await.ok()?;

            let event: Value = serde_json::from_slice(&body).ok()?;
            let (aggregate, sequence) = (
                event["aggregate"]["id"].as_str()?.to_owned(),
                event["aggregate"]["sequence"].as_u64()?,
            );

            let status = {
                let mut requests = self.requests();
                let status = self.script.lock().unwrap()(&aggregate, sequence, requests.len());
                requests.push(Request {
                    head,
                    aggregate,
                    sequence,
                    at: Instant::now(),
                    accepted: status.starts_with('2'),
                });
                status
            };

            match status {
                Self::DROP => return None,
                Self::HANG => std::future::pending().await,
                _ => tokio::time::sleep(self.latency).await,
            }

            self.stalled.subscribe().wait_for(|stalled| !stalled).await.ok()?;
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: 12\r\n\r\nprivate text");
            stream.write_all(response.as_bytes()).await.ok()?;
        }
    }
}

/// Appends events that cycle through the aggregates `PREFIX-0`, `PREFIX-1` and so on.
pub async fn append(app: &TestApp, prefix: &str, events: usize, aggregates: usize) {
    let append = format!(
        r#"SELECT count(countersign.append('shop.order.placed', '{prefix}-' || n % {aggregates},
                  '{{"customer": "Ada", "total": "1", "lines": []}}')) FROM generate_series(1, {events}) AS n"#
    );
    app.connect().await.execute(AssertSqlSafe(append)).await.unwrap();
}
