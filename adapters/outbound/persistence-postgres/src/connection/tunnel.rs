//! Carries sqlx connections over a socket that this crate dials and secures.
//!
//! sqlx 0.9 adds `sslrootcert` to a built-in set of CAs, which depends on the Cargo features of the
//! whole program, and accepts neither a verifier nor an open stream. Checking the certificate on a
//! separate connection would prove nothing about the next one. So sqlx connects to a Unix socket in
//! this process, and the bytes are forwarded from there. That also lets this crate refuse a
//! server's request for the password.
//!
//! Invariant: only this process can use the socket, and nothing is forwarded before the server is
//! verified.

use super::authentication::Requirements;
use super::tls::{Stream, Tls};
use application_core::Cause;
use openssl::error::ErrorStack;
use sqlx::postgres::{PgConnectOptions, PgSslMode};
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

/// The largest TLS record.
const BUFFER_BYTES: usize = 16 * 1024;

/// The pause after a failed `accept`, as when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Linux's abstract namespace needs no writable file system.
const USES_ABSTRACT_SOCKET: bool = cfg!(target_os = "linux");

/// The SQLSTATEs with which a failure to reach the server is reported to sqlx.
const CANNOT_CONNECT_NOW: &str = "57P03";
const UNABLE_TO_ESTABLISH_CONNECTION: &str = "08001";

/// A listening socket. Dropping it leaves established connections open.
pub(super) struct Tunnel {
    directory: PathBuf,
    listener: JoinHandle<()>,
}

/// The server that a tunnel leads to.
pub(super) struct Upstream {
    /// A name, an IP address or a socket directory.
    pub(super) host: String,
    pub(super) hostaddr: Option<IpAddr>,
    pub(super) port: u16,
    pub(super) tls: Tls,
    pub(super) login: Requirements,
}

impl Tunnel {
    pub(super) fn open(upstream: Arc<Upstream>) -> io::Result<Self> {
        let mut random = [0; 8];
        openssl::rand::rand_bytes(&mut random)?;
        let name = format!("countersign-{:x}", u64::from_ne_bytes(random));
        let directory = if USES_ABSTRACT_SOCKET {
            PathBuf::from(format!("\0{name}"))
        } else {
            let directory = std::env::temp_dir().join(name);
            std::fs::create_dir(&directory)?;
            directory
        };
        let socket = UnixListener::bind(directory.join(format!(".s.PGSQL.{}", upstream.port)))?;
        Ok(Self { directory, listener: tokio::spawn(accept(socket, upstream)) })
    }

    /// False once the runtime that opened it has shut down.
    pub(super) fn is_open(&self) -> bool {
        !self.listener.is_finished()
    }

    /// Points options at this tunnel.
    pub(super) fn redirect(&self, options: PgConnectOptions) -> PgConnectOptions {
        options.socket(&self.directory).ssl_mode(PgSslMode::Disable)
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        self.listener.abort();
        if !USES_ABSTRACT_SOCKET {
            let _ = std::fs::remove_dir_all(&self.directory);
        }
    }
}

impl Upstream {
    /// Sends the startup message and waits for a reply, because TLS 1.3 reports a rejected client
    /// certificate only then.
    async fn connect(&self, startup: &[u8]) -> Result<BufReader<Box<dyn Stream>>, Cause> {
        let mut stream = BufReader::with_capacity(BUFFER_BYTES, self.dial().await?);
        stream.write_all(startup).await?;
        stream.fill_buf().await?;
        Ok(stream)
    }

    async fn dial(&self) -> Result<Box<dyn Stream>, Cause> {
        let socket = match self.hostaddr {
            _ if self.host.starts_with('/') => {
                let path = format!("{}/.s.PGSQL.{}", self.host, self.port);
                return Ok(Box::new(UnixStream::connect(path).await?));
            }
            Some(ip) => TcpStream::connect((ip, self.port)).await?,
            None => TcpStream::connect((self.host.as_str(), self.port)).await?,
        };
        socket.set_nodelay(true)?;
        self.tls.negotiate(socket, &self.host).await
    }
}

async fn accept(socket: UnixListener, upstream: Arc<Upstream>) {
    let this_process = std::process::id().cast_signed();
    let mut backoff = tokio::time::interval(ACCEPT_BACKOFF);
    backoff.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        let Ok((client, _)) = socket.accept().await else {
            backoff.tick().await;
            continue;
        };
        // Another process could otherwise log in with this one's client certificate.
        if client.peer_cred().is_ok_and(|peer| peer.pid() == Some(this_process)) {
            tokio::spawn(with_empty_error_queue(forward(client, Arc::clone(&upstream))));
        }
    }
}

/// Empties this thread's OpenSSL error queue before each poll of `future`.
///
/// OpenSSL reports a read that would block as fatal if the queue has any entry. Other libraries
/// share the queue, and librdkafka leaves an entry there whenever it loads a CA.
async fn with_empty_error_queue<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    poll_fn(|context| {
        drop(ErrorStack::get());
        future.as_mut().poll(context)
    })
    .await
}

/// Ends when either side closes, so sqlx's timeouts also bound the connection to the server.
async fn forward(mut client: UnixStream, upstream: Arc<Upstream>) -> io::Result<()> {
    // Read the startup message, whose length includes the four bytes of the length itself.
    let length = client.read_u32().await?;
    let mut startup = length.to_be_bytes().to_vec();
    let mut body = (&mut client).take(length.saturating_sub(4).into());
    body.read_to_end(&mut startup).await?;

    let connected = tokio::select! {
        connected = upstream.connect(&startup) => connected,
        // The client sends nothing before the server's reply, so this read ends when it closes.
        _ = client.read_u8() => return Ok(()),
    };
    let (mut from_server, mut to_server) = match connected {
        Ok(server) => tokio::io::split(server),
        Err(error) => return client.write_all(&error_response(&error)).await,
    };
    let (mut from_client, mut to_client) = client.split();

    let responses = async {
        if upstream.login.restrict()
            && let Err(refusal) =
                upstream.login.forward_login(&mut from_server, &mut to_client).await?
        {
            return to_client.write_all(&error_response(&refusal.into())).await;
        }
        tokio::io::copy(&mut from_server, &mut to_client).await.map(drop)
    };

    tokio::select! {
        // A server that shuts down sends the reason first.
        biased;
        copied = responses => copied,
        copied = tokio::io::copy(&mut from_client, &mut to_server) => copied.map(drop),
    }
}

/// An `ErrorResponse` message that tells sqlx why the connection failed.
fn error_response(error: &Cause) -> Vec<u8> {
    // sqlx's pool retries cannot_connect_now as it retries a refused connection, which bridges a
    // restart.
    let code = match error.downcast_ref().map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => CANNOT_CONNECT_NOW,
        _ => UNABLE_TO_ESTABLISH_CONNECTION,
    };
    // Each field starts with its type: S and V are the severity, C the SQLSTATE and M the message.
    let fields = format!("SFATAL\0VFATAL\0C{code}\0M{error}\0\0");
    let length = u32::try_from(fields.len() + 4).unwrap_or(u32::MAX);
    [b"E", &length.to_be_bytes()[..], fields.as_bytes()].concat()
}
