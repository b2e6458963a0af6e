//! A TCP proxy in front of one broker that cuts each connection at a random byte.
//!
//! Invariant: bytes are forwarded unchanged and in order until the cut, which can fall anywhere in
//! a request or response frame. Only cuts that happened are counted, and the random seed is
//! printed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The most request bytes that a connection forwards.
const MAX_REQUEST_BYTES: u64 = 400_000;
/// The most response bytes that a connection forwards. Responses are shorter.
const MAX_RESPONSE_BYTES: u64 = 6_000;

/// Chooses the cut points for all proxies of a cluster, and counts the cuts.
pub(super) struct ConnectionCutter {
    state: AtomicU64,
    cuts: AtomicUsize,
}

impl ConnectionCutter {
    /// `COUNTERSIGN_TEST_CLUSTER_SEED` repeats the draws of an earlier run.
    pub(super) fn new() -> Arc<Self> {
        const NAME: &str = "COUNTERSIGN_TEST_CLUSTER_SEED";
        let seed = match std::env::var(NAME) {
            Ok(text) => text.parse().expect("a seed is a number"),
            Err(_) => {
                let since = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
                u64::from(since.subsec_nanos())
            }
        };
        println!("{NAME}={seed}");
        Arc::new(Self { state: AtomicU64::new(seed), cuts: AtomicUsize::new(0) })
    }

    /// The number of connections cut so far.
    pub(super) fn cuts(&self) -> usize {
        self.cuts.load(Ordering::Acquire)
    }

    /// The next number of the sequence splitmix64 (Steele, Lea and Flood, 2014).
    fn draw(&self) -> u64 {
        const STEP: u64 = 0x9E37_79B9_7F4A_7C15;
        let mut drawn = self.state.fetch_add(STEP, Ordering::AcqRel).wrapping_add(STEP);
        drawn = (drawn ^ (drawn >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        drawn = (drawn ^ (drawn >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        drawn ^ (drawn >> 31)
    }

    /// How many request and response bytes the next connection forwards.
    fn lengths(&self) -> (u64, u64) {
        match self.draw() % 2 {
            0 => (1 + self.draw() % MAX_REQUEST_BYTES, u64::MAX),
            _ => (u64::MAX, 1 + self.draw() % MAX_RESPONSE_BYTES),
        }
    }
}

/// Listens on `address` until the process ends, and forwards to `broker`.
pub(super) async fn start(cutter: Arc<ConnectionCutter>, address: SocketAddr, broker: SocketAddr) {
    // The previous test's process may still hold the port.
    let bind = async || TcpListener::bind(address).await.ok();
    let listener = crate::wait::eventually("the proxy's port is free", bind).await;
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward(Arc::clone(&cutter), client, broker));
        }
    });
}

async fn forward(cutter: Arc<ConnectionCutter>, client: TcpStream, broker: SocketAddr) {
    let Ok(server) = TcpStream::connect(broker).await else {
        return;
    };

    let (requests, responses) = cutter.lengths();
    let (client_in, client_out) = client.into_split();
    let (server_in, server_out) = server.into_split();
    let cut = tokio::select! {
        cut = copy(client_in, server_out, requests) => cut,
        cut = copy(server_in, client_out, responses) => cut,
    };
    if cut {
        cutter.cuts.fetch_add(1, Ordering::AcqRel);
    }
}

/// Forwards bytes up to the limit, and returns whether there were more.
async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut left: u64,
) -> bool {
    let mut buffer = vec![0; 16 << 10];
    loop {
        let Ok(count @ 1..) = from.read(&mut buffer).await else {
            return false;
        };

        let allowed = usize::try_from(left).map_or(count, |left| left.min(count));
        if to.write_all(&buffer[..allowed]).await.is_err() {
            return false;
        }
        if allowed < count {
            return true;
        }
        left -= u64::try_from(allowed).expect("a buffer's length");
    }
}
