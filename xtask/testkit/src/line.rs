//! A line in front of a server that a test can cut or silence, and mend to the same one or another.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

pub struct Line {
    pub address: SocketAddr,
    server: watch::Sender<SocketAddr>,
    task: JoinHandle<()>,
    silent: watch::Sender<bool>,
    accepted: Arc<AtomicUsize>,
}

impl Line {
    pub async fn to(server: SocketAddr) -> Self {
        // An ephemeral port could be taken by a client while the line is cut.
        let [port] = crate::ports::reserve();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TcpListener::bind(address).await.unwrap();
        let (server, silent) = (watch::Sender::new(server), watch::Sender::new(false));
        let accepted = Arc::default();
        let carry = carry(
            listener,
            server.subscribe(),
            silent.subscribe(),
            Arc::clone(&accepted),
        );
        Self {
            address,
            task: tokio::spawn(carry),
            server,
            silent,
            accepted,
        }
    }

    /// The number of connections that it has accepted.
    pub fn connections(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Nothing passes any more and nobody is told, as behind a firewall that forgot. Connections that are there stay
    /// silent for good.
    pub fn silence(&self, silent: bool) {
        self.silent.send_replace(silent);
    }

    /// Nobody listens any more, and every connection ends.
    pub async fn cut(&mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }

    pub async fn mend(&mut self) {
        let server = *self.server.borrow();
        self.lead_to(server).await;
    }

    /// Sends new connections to another server. Open ones stay with theirs.
    pub fn redirect(&self, server: SocketAddr) {
        self.server.send_replace(server);
    }

    /// Mends it so that it ends at another server.
    pub async fn lead_to(&mut self, server: SocketAddr) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        self.redirect(server);
        self.task = tokio::spawn(carry(
            listener,
            self.server.subscribe(),
            self.silent.subscribe(),
            Arc::clone(&self.accepted),
        ));
    }
}

async fn carry(
    listener: TcpListener,
    server: watch::Receiver<SocketAddr>,
    silent: watch::Receiver<bool>,
    accepted: Arc<AtomicUsize>,
) {
    // Dropped with this task, which ends the connections too.
    let mut connections = JoinSet::new();
    loop {
        let (mut client, _) = listener.accept().await.unwrap();
        accepted.fetch_add(1, Ordering::Relaxed);
        let (server, mut silent) = (*server.borrow(), silent.clone());
        connections.spawn(async move {
            // A server that is away ends the connection.
            if let Ok(mut server) = TcpStream::connect(server).await {
                tokio::select! {
                    biased;
                    _ = silent.wait_for(|silent| *silent) => {}
                    _ = tokio::io::copy_bidirectional(&mut client, &mut server) => return,
                }
                std::future::pending().await
            }
        });
    }
}
