//! The store behind a TCP proxy: timeouts on dead connections, commits with an unknown outcome, and
//! round trip counts.
//!
//! A `Worker` acts as the relay, which sends the outbox's events. It leases lanes, `read`s their
//! events, and `write`s the `batch_writes` that record them as delivered. `apply` passes one
//! consumed event to an inbox, which deduplicates by event id.

use crate::connection::{apply, inbox};
use crate::relay::{Worker, append};
use crate::test_db::{Login, TestDatabase, run};
use application_core::debezium::adopt::AdoptionQueue as _;
use application_core::inbox::ports::ApplyError;
use application_core::relay::ports::Activity;
use application_core::relay::ports::{FetchRequest, RelayStore as _, WriteOutcome};
use application_core::store::StoreError;
use domain_core::inbox::Answer;
use outbound_persistence_postgres::PostgresStore;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

const DEADLINE: Duration = Duration::from_secs(8);

/// How the proxy treats traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Open = 0,
    /// Existing connections silently drop all traffic.
    BlackHole = 1,
    /// The next COMMIT reaches the server, but its response is dropped.
    LosesCommit = 2,
}

struct Proxy {
    address: SocketAddr,
    mode: Arc<AtomicU8>,
    round_trips: Arc<AtomicUsize>,
}

impl Proxy {
    async fn start(host: String, port: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let address = listener.local_addr().expect("an address");
        let mode = Arc::new(AtomicU8::new(Mode::Open as u8));
        let round_trips = Arc::default();
        let (shared_mode, counter) = (Arc::clone(&mode), Arc::clone(&round_trips));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect((host.as_str(), port)).await.expect("the server");
                // A new connection ends the black hole.
                let (black_hole, open) = (Mode::BlackHole as u8, Mode::Open as u8);
                let _ = shared_mode.compare_exchange(
                    black_hole,
                    open,
                    Ordering::SeqCst,
                    Ordering::SeqCst,
                );
                tokio::spawn(forward(
                    client,
                    server,
                    Arc::clone(&shared_mode),
                    Arc::clone(&counter),
                ));
            }
        });
        Self { address, mode, round_trips }
    }

    fn set(&self, mode: Mode) {
        self.mode.store(mode as u8, Ordering::SeqCst);
    }
}

/// Copies one connection's traffic, and counts the client's writes as round trips. Once `mode` has
/// silenced the connection, it stays open but passes nothing on.
async fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    mode: Arc<AtomicU8>,
    round_trips: Arc<AtomicUsize>,
) {
    let (mut from_client, mut from_server) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let mut silent = false;
    loop {
        tokio::select! {
            read = client.read(&mut from_client) => {
                let Ok(read @ 1..) = read else { return };
                let commits = from_client[..read].windows(7).any(|part| part == b"COMMIT\0");
                // A lone Sync message is the pool's check of an idle connection.
                if from_client[0] != b'S' {
                    round_trips.fetch_add(1, Ordering::SeqCst);
                }
                let current_mode = mode.load(Ordering::SeqCst);
                if current_mode == Mode::BlackHole as u8 {
                    silent = true;
                }
                if !silent && server.write_all(&from_client[..read]).await.is_err() {
                    return;
                }
                if current_mode == Mode::LosesCommit as u8 && commits {
                    silent = true;
                    mode.store(Mode::Open as u8, Ordering::SeqCst);
                }
            }
            read = server.read(&mut from_server) => {
                let Ok(read @ 1..) = read else { return };
                if !silent && client.write_all(&from_server[..read]).await.is_err() {
                    return;
                }
            }
        }
    }
}

#[test]
fn recovers_from_a_dead_connection_and_a_lost_commit_response() {
    run(async |test_db| {
        append(test_db, 10).await;
        let options = test_db.options(Login::Relay);
        let proxy = Proxy::start(options.get_host().to_owned(), options.get_port()).await;
        let options = options.host("127.0.0.1").port(proxy.address.port());
        let mut worker = Worker::new(PostgresStore::with_deadline(options, 4, DEADLINE));
        let lanes = worker.lanes().await;

        proxy.set(Mode::BlackHole);
        let start = Instant::now();
        // The call may even succeed, because the pool checks an idle connection before using it.
        if let Err(error) = worker.read(&lanes).await {
            assert!(matches!(error, StoreError::Unavailable(_)), "{error}");
        }
        assert!(start.elapsed() < DEADLINE * 2, "{:?}", start.elapsed());

        let reads = worker.read(&lanes).await.expect("over a new connection");
        assert_eq!(reads.iter().map(|read| read.events.len()).sum::<usize>(), 10);

        // The commit succeeds but its response is lost.
        // Repeating the write is idempotent and reveals the outcome.
        let entries: Vec<_> = reads.iter().flat_map(|read| worker.batch_writes(read)).collect();
        proxy.set(Mode::LosesCommit);
        let unknown = worker.write(&entries).await;
        assert!(matches!(unknown, Err(StoreError::OutcomeUnknown(_))), "{unknown:?}");

        let again = worker.write(&entries).await.expect("a database response");
        assert!(again.iter().all(|written| *written == WriteOutcome::Done), "{again:?}");
        assert!(worker.read(&lanes).await.expect("a database response").is_empty());
    });
}

#[test]
fn inbox_reports_an_unanswered_commit_as_unknown_and_recovers() {
    run(async |test_db| {
        let options = test_db.options(Login::Consumer);
        let proxy = Proxy::start(options.get_host().to_owned(), options.get_port()).await;
        let options = options.host("127.0.0.1").port(proxy.address.port());
        let inbox = inbox(&PostgresStore::new(options, 1));
        proxy.set(Mode::LosesCommit);

        let unknown = apply(&inbox, "e-1").await;
        assert!(
            matches!(unknown, Err(ApplyError::Store(StoreError::OutcomeUnknown(_)))),
            "{unknown:?}"
        );
        assert_eq!(apply(&inbox, "e-1").await.expect("a database response"), Answer::Duplicate);
    });
}

/// A worker behind a proxy, whose first cycles have prepared its statements.
async fn counted_worker(test_db: &TestDatabase) -> (Proxy, Worker) {
    let options = test_db.options(Login::Relay);
    let proxy = Proxy::start(options.get_host().to_owned(), options.get_port()).await;
    let options = options.host("127.0.0.1").port(proxy.address.port());
    let mut worker = Worker::new(PostgresStore::with_deadline(options, 1, Duration::from_mins(1)));
    append(test_db, 300).await;
    while !worker.deliver_once().await.is_empty() {}
    (proxy, worker)
}

#[test]
fn a_cycle_takes_three_round_trips_unless_the_queue_is_long() {
    run(async |test_db| {
        let (proxy, mut worker) = counted_worker(test_db).await;
        struct Case {
            events: u32,
            in_flight: i64,
            round_trips: usize,
        }

        // A relay cycle is a fetch and a write, and the write takes two round trips. The fetch
        // takes one for a short queue, and three for a long one, as in the last two cases. The
        // store first wastes one on trying the short fetch, unless many events in flight predict a
        // long queue.
        for Case { events, in_flight, round_trips } in [
            Case { events: 3, in_flight: 0, round_trips: 3 },
            Case { events: 3, in_flight: 1, round_trips: 3 },
            Case { events: 300, in_flight: 100, round_trips: 5 },
            Case { events: 300, in_flight: 0, round_trips: 6 },
        ] {
            append(test_db, events).await;
            let request = |lane| FetchRequest {
                lane,
                records: 1_000,
                in_flight: (1..=in_flight).collect(),
                ..FetchRequest::default()
            };
            let requests: Vec<_> = worker.lanes().await.into_iter().map(request).collect();

            proxy.round_trips.store(0, Ordering::SeqCst);
            let reads =
                worker.store.read(&requests, Activity::Active).await.expect("a fetch").lanes;
            let entries: Vec<_> = reads.iter().flat_map(|read| worker.batch_writes(read)).collect();
            worker.write(&entries).await.expect("a write");
            assert_eq!(proxy.round_trips.load(Ordering::SeqCst), round_trips, "{events} events");
            assert!(worker.deliver_once().await.is_empty());
        }
    });
}

/// The queues are the outbox, and the rows captured from adopted tables, which `release` polls.
#[test]
fn an_empty_poll_of_either_queue_takes_one_round_trip() {
    run(async |test_db| {
        let (proxy, worker) = counted_worker(test_db).await;
        let lanes = worker.lanes().await;
        proxy.round_trips.store(0, Ordering::SeqCst);
        assert!(worker.read(&lanes).await.expect("a fetch").is_empty());
        assert_eq!(worker.store.release().await.expect("a release"), None);
        assert_eq!(proxy.round_trips.load(Ordering::SeqCst), 2);
    });
}
