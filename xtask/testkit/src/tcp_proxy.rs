//! A TCP proxy that a test can cut, silence, restore or redirect to another server.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

pub struct TcpProxy {
    pub address: SocketAddr,
    server: watch::Sender<SocketAddr>,
    task: JoinHandle<()>,
    silent: watch::Sender<bool>,
    accepted: Arc<AtomicUsize>,
}

impl TcpProxy {
    pub async fn to(server: SocketAddr) -> Self {
        // An ephemeral port could be taken by a client while the proxy is cut.
        let [port] = crate::ports::reserve();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TcpListener::bind(address).await.unwrap();
        let (server, silent) = (watch::Sender::new(server), watch::Sender::new(false));
        let accepted = Arc::default();
        let forward = forward(
            listener,
            server.subscribe(),
            silent.subscribe(),
            Arc::clone(&accepted),
        );
        Self {
            address,
            task: tokio::spawn(forward),
            server,
            silent,
            accepted,
        }
    }

    /// The number of connections that it has accepted.
    pub fn connections(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }

    /// Drops all traffic without closing connections, like a firewall that lost its state. A silenced connection never
    /// recovers.
    pub fn silence(&self, silent: bool) {
        self.silent.send_replace(silent);
    }

    /// Stops listening and closes every connection.
    pub async fn cut(&mut self) {
        self.task.abort();
        let _ = (&mut self.task).await;
    }

    pub async fn restore(&mut self) {
        let server = *self.server.borrow();
        self.restore_to(server).await;
    }

    /// Sends new connections to another server. Open ones stay with theirs.
    pub fn redirect(&self, server: SocketAddr) {
        self.server.send_replace(server);
    }

    /// Listens again after a cut, and forwards to `server`.
    pub async fn restore_to(&mut self, server: SocketAddr) {
        let listener = TcpListener::bind(self.address).await.unwrap();
        self.redirect(server);
        self.task = tokio::spawn(forward(
            listener,
            self.server.subscribe(),
            self.silent.subscribe(),
            Arc::clone(&self.accepted),
        ));
    }
}

async fn forward(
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
            // If the server is unreachable, the client's connection is closed.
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
