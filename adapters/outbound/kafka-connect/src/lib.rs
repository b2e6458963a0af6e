//! The [`KafkaConnect`] port over the Kafka Connect REST API, with TLS and Basic authentication.
//!
//! Invariant: no error contains the REST credentials, a secret of a connector's configuration or a
//! task's stack trace.
#![forbid(unsafe_code)]

mod wire;

use application_core::debezium::ports::connect::{
    ConnectError, ConnectVersions, ConnectorAction, ConnectorConfig, ConnectorStatus, KafkaConnect,
    SourceOffset,
};
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use library_http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use library_http::{Bytes, Client, Request, Response, Service, Step, Uri, diagnosis};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::{ExposeSecret as _, SecretString};
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};

const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// A write may validate the connector against its database. Connect's own limit is 90 s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(100);
/// How long a request is retried during a rebalance. A change to any connector rebalances the
/// cluster, which rejects requests meanwhile.
const REBALANCE_LIMIT: Duration = Duration::from_secs(15);
const REBALANCE_PAUSE: Duration = Duration::from_millis(200);
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// A client for one Kafka Connect cluster.
#[derive(Debug, Clone)]
pub struct ConnectClient {
    client: Client,
    /// The URL without a trailing slash.
    base: String,
    authorization: Option<HeaderValue>,
}

/// Why a client could not be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The URL is invalid, or has credentials or a query.
    #[error(
        "the Kafka Connect URL must be an http or https URL without credentials or a query, such as \
         https://connect.internal:8083"
    )]
    Url,
    /// The system trust store is missing or empty.
    #[error("cannot load the system CA certificates; install them or set SSL_CERT_FILE")]
    Roots,
}

impl ConnectClient {
    /// Creates a client that trusts the system CAs, or those in `SSL_CERT_FILE`.
    pub fn new(url: &str) -> Result<Self, ClientError> {
        let parsed: Uri = url.parse().map_err(|_| ClientError::Url)?;
        if !matches!(parsed.scheme_str(), Some("http" | "https")) || url.contains(['@', '?', '#']) {
            return Err(ClientError::Url);
        }
        Ok(Self {
            client: Client::from_environment().map_err(|_| ClientError::Roots)?,
            base: url.trim_end_matches('/').to_owned(),
            authorization: None,
        })
    }

    /// Sends `user:password` as Basic authentication.
    #[must_use]
    pub fn with_basic_auth(mut self, credentials: &SecretString) -> Self {
        let value = format!("Basic {}", STANDARD.encode(credentials.expose_secret()));
        let mut value = HeaderValue::try_from(value).expect("base64 is a valid header value");
        value.set_sensitive(true);
        self.authorization = Some(value);
        self
    }

    /// Returns the response body, or `None` for status 404.
    async fn send(
        &self,
        method: &str,
        path: &str,
        config: Option<&ConnectorConfig>,
    ) -> Result<Option<Bytes>, ConnectError> {
        let body = config.map(|config| serde_json::to_vec(&config.0).expect("a map of strings"));
        self.send_body(method, path, body, config).await
    }

    /// Like [`send`](Self::send) with any body. The values of `config` are kept out of errors.
    async fn send_body(
        &self,
        method: &str,
        path: &str,
        body: Option<Vec<u8>>,
        config: Option<&ConnectorConfig>,
    ) -> Result<Option<Bytes>, ConnectError> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.base))
            .header(ACCEPT, "application/json")
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }

        let request = request
            .body(body.unwrap_or_default())
            .map_err(|error| ConnectError::Rejected(error.to_string()))?;
        let url = request.uri();
        let host = self.client.route(url);
        let timeout = if method == "GET" { READ_TIMEOUT } else { WRITE_TIMEOUT };

        let started = Instant::now();
        let response = loop {
            let response =
                self.client.fetch(request.clone(), MAX_RESPONSE_BYTES, timeout).await.map_err(
                    |error| {
                        ConnectError::Unavailable(
                            error.diagnose(Service::KafkaConnect, url).to_string(),
                        )
                    },
                )?;
            if !is_rebalancing(&response) || started.elapsed() >= REBALANCE_LIMIT {
                break response;
            }

            #[expect(
                clippy::disallowed_methods,
                reason = "Connect does not announce the end of a rebalance"
            )]
            tokio::time::sleep(REBALANCE_PAUSE).await;
        };
        let status = response.status();

        let detail = || {
            let message = wire::error_message(response.body(), config);
            format!("{host} responded with {status}{message}")
        };

        match status.as_u16() {
            200..300 => Ok(Some(response.into_body())),
            404 => Ok(None),
            401 | 403 => {
                let login = diagnosis(Service::KafkaConnect, Step::Login, url, "");
                Err(ConnectError::Rejected(format!("it responded with {status}: {login}")))
            }
            408 | 409 | 429 | 500.. => Err(ConnectError::Unavailable(detail())),
            _ => Err(ConnectError::Rejected(detail())),
        }
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, ConnectError> {
        let body = self.send("GET", path, None).await?;
        body.as_deref().map(parse).transpose()
    }
}

#[async_trait]
impl KafkaConnect for ConnectClient {
    async fn config(&self, name: &str) -> Result<Option<ConnectorConfig>, ConnectError> {
        let config: Option<wire::Config> = self.get(&connector_path(name, "/config")).await?;
        Ok(config.map(Into::into))
    }

    async fn validate(&self, config: &ConnectorConfig) -> Result<Vec<String>, ConnectError> {
        let Some(class) = config.get("connector.class") else {
            return Ok(vec!["connector.class: is required".to_owned()]);
        };
        let class = utf8_percent_encode(class, NON_ALPHANUMERIC);
        let path = format!("/connector-plugins/{class}/config/validate");
        let body = self.send("PUT", &path, Some(config)).await?;
        let validation: wire::Validation = parse(&body.ok_or_else(not_connect)?)?;
        Ok(validation.problems(config))
    }

    async fn put_config(&self, name: &str, config: &ConnectorConfig) -> Result<(), ConnectError> {
        let path = connector_path(name, "/config");
        let body = self.send("PUT", &path, Some(config)).await?;
        body.map(drop).ok_or_else(not_connect)
    }

    async fn status(&self, name: &str) -> Result<Option<ConnectorStatus>, ConnectError> {
        let status: Option<wire::Status> = self.get(&connector_path(name, "/status")).await?;
        Ok(status.map(Into::into))
    }

    async fn apply(&self, name: &str, action: ConnectorAction) -> Result<(), ConnectError> {
        let (method, path) = match action {
            ConnectorAction::Stop => ("PUT", "/stop"),
            ConnectorAction::Resume => ("PUT", "/resume"),
            ConnectorAction::RestartFailed => {
                ("POST", "/restart?includeTasks=true&onlyFailed=true")
            }
            ConnectorAction::Delete => ("DELETE", ""),
        };

        match self.send(method, &connector_path(name, path), None).await? {
            None if action != ConnectorAction::Delete => {
                Err(ConnectError::NotFound(name.to_owned()))
            }
            _ => Ok(()),
        }
    }

    async fn offsets(&self, name: &str) -> Result<Vec<SourceOffset>, ConnectError> {
        let offsets: Option<wire::Offsets> = self.get(&connector_path(name, "/offsets")).await?;
        (offsets.map(Into::into)).ok_or_else(|| ConnectError::NotFound(name.to_owned()))
    }

    async fn set_offset(&self, name: &str, offset: &SourceOffset) -> Result<(), ConnectError> {
        let SourceOffset { partition, offset } = offset;
        let body = serde_json::json!({ "offsets": [{ "partition": partition, "offset": offset }] });
        let path = connector_path(name, "/offsets");
        let body = body.to_string().into_bytes();
        let response = self.send_body("PATCH", &path, Some(body), None).await?;
        (response.map(drop)).ok_or_else(|| ConnectError::NotFound(name.to_owned()))
    }

    async fn topics(&self, name: &str) -> Result<Vec<String>, ConnectError> {
        let body: Option<serde_json::Value> = self.get(&connector_path(name, "/topics")).await?;
        let topics = body.unwrap_or_default()[name]["topics"].clone();
        serde_json::from_value(topics).map_err(|_| not_connect())
    }

    async fn versions(&self) -> Result<ConnectVersions, ConnectError> {
        let worker: wire::Worker = self.get("/").await?.ok_or_else(not_connect)?;
        let plugins: Option<Vec<wire::Plugin>> = self.get("/connector-plugins").await?;
        let plugins = plugins.ok_or_else(not_connect)?.into_iter();
        Ok(ConnectVersions {
            worker: worker.version,
            plugins: plugins.map(|plugin| (plugin.class, plugin.version)).collect(),
        })
    }
}

/// Whether Connect rejected a request because of a rebalance.
/// The documented status is 409, but reading a configuration gives 500 with an explanation.
fn is_rebalancing(response: &Response<Bytes>) -> bool {
    let is_explained = || String::from_utf8_lossy(response.body()).contains("rebalance");
    response.status() == 409 || response.status() == 500 && is_explained()
}

fn connector_path(name: &str, rest: &str) -> String {
    format!("/connectors/{}{rest}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

/// The parser's own error is dropped, because it may quote a configuration value.
fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ConnectError> {
    serde_json::from_slice(body).map_err(|_| not_connect())
}

fn not_connect() -> ConnectError {
    ConnectError::Rejected(
        "the response is not from the Kafka Connect REST API; check the URL".to_owned(),
    )
}
