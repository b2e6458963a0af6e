//! The outbound HTTP/1.1 client shared by the adapters: system CAs, connection pooling and proxy
//! support.
//!
//! Invariant: redirects are never followed, and no error or log line contains a path, a query or
//! credentials.
#![forbid(unsafe_code)]

mod connector;
mod diagnosis;
mod error;
mod pool;
mod proxies;
mod retry_after;
#[cfg(test)]
mod reuse_tests;
#[cfg(test)]
mod tests;
mod tls;

pub use diagnosis::diagnosis;
pub use domain_core::diagnosis::{Diagnosis, Service, Step};
pub use error::Error;
pub use hyper::body::{Bytes, Incoming};
pub use hyper::{Request, Response, StatusCode, Uri, header};
pub use proxies::is_loopback;
pub use retry_after::parse_retry_after;
pub use tls::tls_config;

use connector::Usage;
use error::BoxError;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::capture_connection;
use hyper_util::rt::TokioIo;
use pool::{LoadTls, Pool};
use proxies::Proxies;
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tls::TlsSource;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tower::ServiceExt as _;

/// How long a trial handshake waits for an alert. In TLS 1.3, a server rejects a client certificate
/// only after the client has finished its handshake.
const ALERT_WAIT: Duration = Duration::from_millis(500);

/// A request extension: the server may safely receive this request twice, although its method does
/// not say so.
#[derive(Debug, Clone, Copy)]
pub struct Idempotent;

/// An HTTP client. Clones share their connections.
/// Connections and CAs are replaced every minute and after a failure.
#[derive(Debug, Clone)]
pub struct Client {
    proxies: Arc<Proxies>,
    pool: Arc<Pool>,
}

impl Client {
    /// Builds a client that trusts the system CAs and follows `HTTPS_PROXY`, `HTTP_PROXY` and
    /// `NO_PROXY`.
    pub fn from_environment() -> Result<Self, Error> {
        Self::with_tls(|| Ok(tls::Roots::System.load()?.with_no_client_auth()))
    }

    /// Like [`Self::from_environment`], but trusts only the certificates in `pem`.
    pub fn trusting(pem: &str) -> Result<Self, Error> {
        let roots = tls::Roots::parse(Some(pem))?;
        Self::with_tls(move || Ok(roots.load()?.with_no_client_auth()))
    }

    /// Like [`Self::trusting`] or, without `ca`, [`Self::from_environment`], but presents a client
    /// certificate. `load` returns the PEM chain and its PEM private key, and is called whenever
    /// the CAs are replaced.
    ///
    /// # Errors
    /// Those of the two functions, and [`Error::ClientCertificate`].
    pub fn presenting(
        ca: Option<&str>,
        load: impl Fn() -> Result<(String, String), BoxError> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Result<Self, Error> {
        let roots = tls::Roots::parse(ca)?;
        Self::with_tls(move || {
            let builder = roots.load()?;
            let config = load().and_then(|(chain, key)| tls::present(builder, &chain, &key));
            config.map_err(Error::ClientCertificate)
        })
    }

    fn with_tls(load_tls: impl TlsSource) -> Result<Self, Error> {
        Self::new(load_tls, Proxies::read(|name| std::env::var(name).ok()))
    }

    fn new(load_tls: impl TlsSource, proxies: Proxies) -> Result<Self, Error> {
        let proxies = Arc::new(proxies);
        let pool = Arc::new(Pool::new(LoadTls(Box::new(load_tls)), Arc::clone(&proxies))?);
        Ok(Self { proxies, pool })
    }

    /// The URL's host and, if one applies, its proxy, for error messages.
    /// Over plain HTTP an error status may come from either.
    pub fn route(&self, url: &Uri) -> String {
        let host = url.host().unwrap_or_default();
        match self.proxies.select(url) {
            Some(proxy) => format!("{host} (through the proxy {}; see NO_PROXY)", proxy.uri()),
            None => host.to_owned(),
        }
    }

    /// Connects to an HTTPS server and sends no request.
    ///
    /// # Errors
    /// [`Error::Connect`] or [`Error::CertificateRequested`].
    pub async fn handshake(&self, url: &Uri, time_limit: Duration) -> Result<(), Error> {
        // This is set if the server asks for a client certificate and the client has none.
        let certificate_request = Arc::<tls::CertificateRequest>::default();
        let connector = self.pool.connector(Arc::clone(&certificate_request));
        let connected = timeout(time_limit, connector.oneshot(url.clone())).await;
        let stream = connected.map_err(|_| connect_timeout(time_limit))?.map_err(connect_error)?;
        match timeout(ALERT_WAIT, TokioIo::new(stream).read_u8()).await {
            Ok(Err(error)) if is_tls_error(&error) => Err(Error::Connect(error.into())),
            _ if certificate_request.0.get().is_some() => Err(Error::CertificateRequested),
            _ => Ok(()),
        }
    }

    /// Sends a request and reads the whole response. Every status code is a response.
    ///
    /// # Errors
    /// Those of [`Self::send`], [`Error::TooLarge`] and [`Error::Timeout`].
    pub async fn fetch(
        &self,
        request: Request<impl Into<Bytes>>,
        max_bytes: usize,
        time_limit: Duration,
    ) -> Result<Response<Bytes>, Error> {
        let started = Instant::now();
        let (head, body) = self.send_within(request, time_limit).await?.into_parts();

        let read = async {
            match Limited::new(body, max_bytes).collect().await {
                Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
                Err(error) if error.is::<http_body_util::LengthLimitError>() => {
                    Err(Error::TooLarge(max_bytes))
                }
                Err(error) => Err(Error::Exchange(error)),
            }
        };
        let result = timeout(time_limit.saturating_sub(started.elapsed()), read).await;
        result.unwrap_or(Err(Error::Timeout(time_limit)))
    }

    /// Like [`Self::send`], with a time limit.
    ///
    /// # Errors
    /// Those of [`Self::send`], or [`Error::Timeout`] if it had connected in time.
    pub async fn send_within(
        &self,
        mut request: Request<impl Into<Bytes>>,
        time_limit: Duration,
    ) -> Result<Response<Incoming>, Error> {
        let connection = capture_connection(&mut request);
        match timeout(time_limit, self.send(request)).await {
            Ok(result) => result,
            Err(_) if connection.connection_metadata().is_some() => Err(Error::Timeout(time_limit)),
            Err(_) => Err(connect_timeout(time_limit)),
        }
    }

    /// Sends a request and returns once the response head arrives. The caller bounds the wait. If
    /// the server has closed a connection that is being reused, an idempotent request is sent again
    /// on a new one.
    ///
    /// # Errors
    /// [`Error::Connect`] or [`Error::Exchange`].
    pub async fn send(
        &self,
        request: Request<impl Into<Bytes>>,
    ) -> Result<Response<Incoming>, Error> {
        let mut request = request.map(|body| Full::new(body.into()));
        // A tunnel carries the credentials in its CONNECT request; inside it they would reach the
        // server.
        if request.uri().scheme_str() == Some("http")
            && let Some(proxy) = self.proxies.select(request.uri())
            && let Some(credentials) = proxy.basic_auth()
        {
            request.headers_mut().insert(header::PROXY_AUTHORIZATION, credentials.clone());
        }

        let is_idempotent =
            request.method().is_idempotent() || request.extensions().get::<Idempotent>().is_some();
        let copy = is_idempotent.then(|| request.clone());
        let started = Instant::now();
        let connections = self.pool.connections();

        let mut outcome = Outcome { pool: &self.pool, has_failed: true };
        let mut result = connections.request(request).await;
        if let Some(copy) = copy
            && result.as_ref().is_err_and(|error| was_reused(error, started))
        {
            result = self.pool.unpooled().request(copy).await;
        }

        match &result {
            Ok(response) => {
                // An error status may come from a server that has been replaced, so it renews the
                // connections too. Throttling does not.
                let status = response.status();
                outcome.has_failed =
                    !status.is_success() && status != StatusCode::TOO_MANY_REQUESTS;
                if let Some(usage) = response.extensions().get::<Usage>() {
                    usage.record_response();
                }
            }
            Err(error) if is_tls_error(error) => self.pool.handshake_failed(),
            Err(_) => {}
        }
        result.map_err(classify)
    }
}

/// Reports a failure when it is dropped, so that a request which the caller has abandoned counts as
/// one.
struct Outcome<'a> {
    pool: &'a Pool,
    has_failed: bool,
}

impl Drop for Outcome<'_> {
    fn drop(&mut self) {
        if self.has_failed {
            self.pool.request_failed();
        }
    }
}

/// Whether a request that began at `started` failed on a connection from the pool.
fn was_reused(error: &legacy::Error, started: Instant) -> bool {
    let mut extensions = hyper::http::Extensions::new();
    if let Some(connection) = error.connect_info() {
        connection.get_extras(&mut extensions);
    }
    let usage = extensions.get::<Usage>();
    usage.is_some_and(|usage| usage.was_idle(started))
}

impl Error {
    /// Whether either side rejected the other's certificate or TLS messages.
    pub fn is_tls(&self) -> bool {
        is_tls_error(self)
    }
}

fn is_tls_error(error: &(dyn std::error::Error + 'static)) -> bool {
    // The `source` of an I/O error skips the error that it wraps.
    let cause = match error.downcast_ref::<std::io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn std::error::Error + 'static)),
        None => error.source(),
    };
    error.is::<rustls::Error>()
        || error.is::<tls::UnsupportedCertificate>()
        || cause.is_some_and(is_tls_error)
}

fn classify(error: legacy::Error) -> Error {
    if error.is_connect() { connect_error(error.into()) } else { Error::Exchange(error.into()) }
}

fn connect_error(cause: BoxError) -> Error {
    Error::Connect(tls::explain("the server's", cause))
}

fn connect_timeout(time_limit: Duration) -> Error {
    Error::Connect(format!("timed out after {time_limit:?}").into())
}
