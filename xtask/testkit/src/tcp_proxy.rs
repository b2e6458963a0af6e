//! A TCP proxy that a test can cut, silence, freeze, restore or redirect to another server.
//!
//! A *message* is one read from either side of any connection, so a round trip usually has two.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

pub struct TcpProxy {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

/// A fault that keeps every connection open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// Traffic is dropped, as by a firewall that lost its state. Its connections never recover.
    Silent,
    /// Traffic is delivered when the outage ends, as by a suspended server.
    Frozen,
}

type Trigger = Box<dyn FnMut(&[u8]) -> bool + Send>;

struct Shared {
    server: Mutex<SocketAddr>,
    outage: watch::Sender<Option<Outage>>,
    /// Notifies the open connections of a silent outage, however soon it ends.
    silenced: watch::Sender<()>,
    /// An outage that starts with the first message for which its trigger is true.
    planned: Mutex<Option<(Outage, Trigger)>>,
    accepted: AtomicUsize,
}

impl TcpProxy {
    pub async fn to(server: SocketAddr) -> Self {
        // An ephemeral port could be taken by a client while the proxy is cut.
        let [port] = crate::ports::reserve();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TcpListener::bind(address).await.unwrap();

        let shared = Arc::new(Shared {
            server: Mutex::new(server),
            outage: watch::Sender::new(None),
            silenced: watch::Sender::new(()),
            planned: Mutex::default(),
            accepted: AtomicUsize::new(0),
        });
        Self { address, task: tokio::spawn(accept(listener, Arc::clone(&shared))), shared }
    }

    /// The number of connections that it has accepted.
    pub fn connections(&self) -> usize {
        self.shared.accepted.load(Ordering::Relaxed)
    }

    /// Starts an [`Outage::Silent`].
    pub fn start_silence(&self) {
        self.shared.set_outage(Some(Outage::Silent));
    }

    pub fn end_silence(&self) {
        self.shared.set_outage(None);
    }

    /// Starts an outage with the first message for which `trigger` is true.
    pub fn start_outage_at(
        &self,
        outage: Outage,
        trigger: impl FnMut(&[u8]) -> bool + Send + 'static,
    ) {
        *self.shared.planned.lock().unwrap() = Some((outage, Box::new(trigger)));
    }

    /// Forwards this many more messages, and then starts an outage.
    pub fn start_outage_after(&self, outage: Outage, messages: usize) {
        let mut forwarded = 0..messages;
        self.start_outage_at(outage, move |_| forwarded.next().is_none());
    }

    /// Waits until an outage has started.
    pub async fn outage_started(&self) {
        let mut outage = self.shared.outage.subscribe();
        outage.wait_for(Option::is_some).await.unwrap();
    }

    /// Ends the outage, and cancels one that has not started.
    pub fn end_outage(&self) {
        *self.shared.planned.lock().unwrap() = None;
        self.shared.set_outage(None);
    }

    /// Stops listening and closes every connection.
    pub async fn cut(&mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }

    pub async fn restore(&mut self) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        self.task = tokio::spawn(accept(listener, Arc::clone(&self.shared)));
    }

    /// Sends new connections to another server. Open ones stay with theirs.
    pub fn redirect(&self, server: SocketAddr) {
        *self.shared.server.lock().unwrap() = server;
    }

    /// Listens again after a cut, and forwards to `server`.
    pub async fn restore_to(&mut self, server: SocketAddr) {
        self.redirect(server);
        self.restore().await;
    }
}

impl Shared {
    fn set_outage(&self, outage: Option<Outage>) {
        self.outage.send_replace(outage);
        if outage == Some(Outage::Silent) {
            self.silenced.send_replace(());
        }
    }

    /// Returns the outage that this message has started, if any.
    fn start_planned_outage(&self, message: &[u8]) -> Option<Outage> {
        let mut planned = self.planned.lock().unwrap();
        let (outage, _) = planned.take_if(|(_, trigger)| trigger(message))?;
        self.set_outage(Some(outage));
        Some(outage)
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    // Dropped with this task, which ends the connections too.
    let mut connections = JoinSet::new();
    loop {
        let (client, _) = listener.accept().await.unwrap();
        shared.accepted.fetch_add(1, Ordering::Relaxed);
        let server = *shared.server.lock().unwrap();
        connections.spawn(forward(client, server, Arc::clone(&shared)));
    }
}

/// If the server is unreachable, the client's connection is closed.
async fn forward(mut client: TcpStream, server: SocketAddr, shared: Arc<Shared>) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let requests = copy(from_client, to_server, &shared);
    let replies = copy(from_server, to_client, &shared);

    let mut outage = shared.outage.subscribe();
    let mut silenced = shared.silenced.subscribe();
    tokio::select! {
        biased;
        _ = silenced.changed() => {}
        _ = outage.wait_for(|outage| *outage == Some(Outage::Silent)) => {}
        copied = async { tokio::try_join!(requests, replies) } => return copied.map(drop),
    }

    // A silenced connection stays open for ever, and forwards nothing.
    std::future::pending().await
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, shared: &Shared) -> io::Result<()> {
    let mut outage = shared.outage.subscribe();
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return to.shutdown().await;
        }

        let started = shared.start_planned_outage(&buffer[..length]);
        if started.or(*outage.borrow()) == Some(Outage::Silent) {
            return std::future::pending().await;
        }

        outage.wait_for(Option::is_none).await.unwrap();
        to.write_all(&buffer[..length]).await?;
    }
}
