//! Opens the transport for a URL: a direct connection, a `CONNECT` tunnel (HTTPS) or a forwarding
//! proxy (HTTP).
//!
//! Invariant: TLS to the server is layered on top of this transport, so it is verified end to end.

use crate::BoxError;
use crate::proxies::Proxies;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tower::{Service, ServiceExt as _};

/// Time limit for connecting to a proxy and opening its tunnel.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// NAT gateways drop a connection that is silent for a few minutes, as one is while a slow receiver
/// works.
const KEEPALIVE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(crate) struct Connector {
    to_proxy: HttpsConnector<HttpConnector>,
    proxies: Arc<Proxies>,
}

pub(crate) struct Transport {
    stream: MaybeHttpsStream<TokioIo<TcpStream>>,
    /// Requests on this connection need their target in absolute form.
    forwarding: bool,
}

/// Attached to each response and error of a connection, because hyper does not say whether it
/// reused one.
#[derive(Debug, Clone)]
pub(crate) struct Usage {
    opened: Instant,
    has_responded: Arc<AtomicBool>,
}

impl Usage {
    pub(crate) fn record_response(&self) {
        self.has_responded.store(true, Ordering::Relaxed);
    }

    /// Whether the connection was in the pool before it got the request that began at `started`.
    pub(crate) fn was_idle(&self, started: Instant) -> bool {
        self.opened < started || self.has_responded.load(Ordering::Relaxed)
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot connect through the proxy {proxy} (check HTTPS_PROXY, HTTP_PROXY and NO_PROXY)")]
struct ProxyError {
    proxy: Uri,
    source: BoxError,
}

fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_keepalive(Some(KEEPALIVE));

    // Nagle's algorithm would hold the end of a large request until a delayed acknowledgement.
    tcp.set_nodelay(true);
    tcp
}

impl Connector {
    pub(crate) fn new(tls: Arc<ClientConfig>, proxies: Arc<Proxies>) -> Self {
        let to_proxy = (tcp(), tls).into();
        Self { to_proxy, proxies }
    }

    async fn connect(self, url: Uri) -> Result<Transport, BoxError> {
        let Some(proxy) = self.proxies.select(&url) else {
            let stream = tcp().oneshot(url).await?.into();
            return Ok(Transport { stream, forwarding: false });
        };

        let forwarding = url.scheme_str() == Some("http");
        let connecting = async {
            let mut to_proxy = self.to_proxy;
            if forwarding {
                return to_proxy.call(proxy.uri().clone()).await;
            }
            let mut tunnel = Tunnel::new(proxy.uri().clone(), to_proxy);
            if let Some(credentials) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            Ok(tunnel.call(url).await?)
        };

        let stream = timeout(CONNECT_TIMEOUT, connecting)
            .await
            .unwrap_or_else(|_| Err(format!("timed out after {CONNECT_TIMEOUT:?}").into()))
            .map_err(|source| ProxyError { proxy: proxy.uri().clone(), source })?;
        Ok(Transport { stream, forwarding })
    }
}

impl Service<Uri> for Connector {
    type Response = Transport;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Transport, BoxError>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.to_proxy.poll_ready(context)
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

impl Connection for Transport {
    fn connected(&self) -> Connected {
        let usage = Usage { opened: Instant::now(), has_responded: Arc::default() };
        self.stream.connected().proxy(self.forwarding).extra(usage)
    }
}

impl Read for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl Write for Transport {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
