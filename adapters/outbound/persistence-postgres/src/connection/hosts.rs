//! Finds the primary among the hosts of a URL.
//!
//! Invariant: the selection changes only when the selected host is unreachable or read-only and
//! another is neither.

use super::Endpoint;
use super::authentication::Requirements;
use super::endpoint::{OversizedFile, setting, with_current_certificates};
use super::statements::{Statements, has_no_cache};
use super::tls::Tls;
use crate::errors::{Fault, advise};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, Executor as _, FromRow as _, PgConnection};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

pub(super) const STANDBY: &str = "the server is a standby; list the primary in the URL";
pub(super) const READ_ONLY: &str = "the server is read-only (default_transaction_read_only is on); list a writable primary in the URL";

/// A parsed URL and the host currently in use.
pub(crate) struct Hosts {
    /// Never empty.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) warnings: Vec<String>,
    /// Whether a primary with `default_transaction_read_only` is skipped like a standby.
    pub(super) rejects_read_only: bool,
    pub(super) connect_timeout: Option<Duration>,
    /// Whether prepared statements may be reused, which a connection pooler can prevent.
    pub(crate) statements: Statements,
    /// The index of the endpoint in use. With several, it is `None` until a search has found one.
    selected: Mutex<Option<usize>>,
    /// When the last search ended, and its result. Locked during a search.
    last_search: tokio::sync::Mutex<Option<(Instant, Result<usize, String>)>>,
}

impl From<PgConnectOptions> for Hosts {
    fn from(options: PgConnectOptions) -> Self {
        let tls = Tls::from_options(&options);
        let hostaddr = setting(&options, "hostaddr").and_then(|ip| ip.parse().ok());
        Self::new(vec![Endpoint::new(options, hostaddr, tls, Requirements::default())])
    }
}

impl Hosts {
    pub(super) fn new(endpoints: Vec<Endpoint>) -> Self {
        let statements = Statements::default();
        // Applications disable the cache for a pooler that does not track prepared statements.
        if has_no_cache(&endpoints[0].options) {
            statements.stop_reusing();
        }

        Self {
            selected: Mutex::new((endpoints.len() == 1).then_some(0)),
            endpoints,
            warnings: Vec::new(),
            rejects_read_only: false,
            connect_timeout: None,
            statements,
            last_search: tokio::sync::Mutex::default(),
        }
    }

    /// The index of the host in use.
    pub(super) fn selected(&self) -> Option<usize> {
        *self.selected.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The longest time that a search can take: a timeout for each host, and one for closing the
    /// connection that was found.
    pub(super) fn longest_search(&self, default_timeout: Duration) -> Duration {
        let hosts = u32::try_from(self.endpoints.len()).unwrap_or(u32::MAX);
        let each = self.connect_timeout.unwrap_or(default_timeout);
        each.saturating_mul(hosts).saturating_add(default_timeout)
    }

    /// Selects the primary and returns its index. Concurrent callers share one search.
    pub(super) async fn search(&self, default_timeout: Duration) -> Result<usize, Fault> {
        let started = Instant::now();
        let limit = self.longest_search(default_timeout).saturating_add(default_timeout);
        let Ok(mut last) = timeout(limit, self.last_search.lock()).await else {
            return Err(Fault::Unavailable(format!(
                "no connection to the database: the search for the primary has not ended within \
                 {limit:.1?}; check the network"
            )));
        };

        // A search that ended while this caller waited for the lock is recent enough to share.
        if let Some((ended, result)) = &*last
            && *ended > started
        {
            return result.clone().map_err(Fault::Unavailable);
        }

        let result = match self.connect(default_timeout).await {
            Ok((index, connection)) => {
                let _ = timeout(default_timeout, connection.close()).await;
                Ok(index)
            }
            Err(reasons) => Err(reasons),
        };
        *last = Some((Instant::now(), result.clone()));
        result.map_err(Fault::Unavailable)
    }

    /// Connects to the primary and selects it, trying the selected host first and then the others
    /// in order. The error gives the reason for each host.
    pub(crate) async fn connect(
        &self,
        default_timeout: Duration,
    ) -> Result<(usize, PgConnection), String> {
        let limit = self.connect_timeout.unwrap_or(default_timeout);
        let selected = self.selected();
        let others = (0..self.endpoints.len()).filter(|index| Some(*index) != selected);

        let mut reasons = Vec::new();
        for index in selected.into_iter().chain(others) {
            let endpoint = &self.endpoints[index];
            let reason = match timeout(limit, self.probe(endpoint)).await {
                Ok(Ok(Ok(connection))) => {
                    *self.selected.lock().unwrap_or_else(PoisonError::into_inner) = Some(index);
                    return Ok((index, connection));
                }
                Ok(Ok(Err(unsuitable))) => unsuitable.to_owned(),
                Ok(Err(error)) => explain(&error),
                Err(_) => format!(
                    "no response within {limit:.1?}; check the network, or raise connect_timeout"
                ),
            };
            reasons.push(format!("{endpoint}: {reason}"));
        }
        Err(format!("no connection to the database at {}", reasons.join("; at ")))
    }

    /// Returns a connection, or the reason why the server is unsuitable.
    async fn probe(&self, endpoint: &Endpoint) -> sqlx::Result<Result<PgConnection, &'static str>> {
        let route = endpoint.route()?;
        let options = with_current_certificates(&route.options)?;
        let mut connection = PgConnection::connect_with(&options).await?;

        let role =
            "SELECT pg_is_in_recovery(), current_setting('default_transaction_read_only')::boolean";
        let role = connection.fetch_one(role).await?;
        let (is_standby, is_read_only) = <(bool, bool)>::from_row(&role)?;
        let unsuitable = if is_standby {
            STANDBY
        } else if is_read_only && self.rejects_read_only {
            READ_ONLY
        } else {
            return Ok(Ok(connection));
        };
        let _ = connection.close().await;
        Ok(Err(unsuitable))
    }
}

/// Describes a failure to connect.
pub(super) fn explain(error: &sqlx::Error) -> String {
    match error {
        sqlx::Error::Tls(error) if error.is::<OversizedFile>() => error.to_string(),
        sqlx::Error::Tls(error) => format!(
            "TLS failed: {error}; check sslmode, which must be disable for a local proxy without TLS"
        ),
        // This is how rustls reports a certificate that it rejects.
        sqlx::Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            format!("TLS failed: {error}; {}", super::tls::UNTRUSTED_REMEDY)
        }
        error => advise(error),
    }
}
