//! The operator API's client, for a remote server or for routes in this process.
//!
//! Invariant: both variants use the same routes, so their behaviour cannot differ.

use crate::remote;
use async_trait::async_trait;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::{Request, Response, Uri};
use library_operator_api::{self as api, CallError, Client};
use secrecy::{ExposeSecret as _, SecretString};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tower::ServiceExt as _;

const MAX_RESPONSE_BYTES: usize = 64 * 1024 * 1024;

/// A [`Client`] of the operator API.
#[derive(Debug)]
pub enum Caller {
    /// Calls routes in this process, from [`crate::local`].
    Here(Router),
    /// Calls a running server.
    There {
        /// Its URL, such as `https://countersign.internal`.
        server: String,
        /// The bearer token.
        token: SecretString,
    },
}

impl Caller {
    /// Reads a resource.
    pub async fn see<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        <dyn Client>::get(self, path).await
    }

    /// Executes an action at most once per `key`.
    pub async fn act(
        &self,
        path: &str,
        key: &str,
        request: &impl Serialize,
    ) -> Result<Value, CallError> {
        <dyn Client>::post(self, path, key, request).await
    }
}

#[async_trait]
impl Client for Caller {
    async fn send(&self, request: api::Request<'_>) -> Result<Value, CallError> {
        let builder = Request::builder().header(CONTENT_TYPE, "application/json");
        let (request, path, body) = match request {
            api::Request::Get { path } => (builder, path, Vec::new()),
            api::Request::Post { path, key, body } => {
                (builder.method("POST").header("idempotency-key", key), path, body.to_vec())
            }
        };

        let response = match self {
            Self::Here(router) => {
                let request = request
                    .uri(path)
                    .body(Body::from(body))
                    .map_err(|_| CallError::Address(path.to_owned()))?;
                let response = router.clone().oneshot(request).await;
                let (head, body) = response.unwrap_or_else(|never| match never {}).into_parts();
                let body = to_bytes(body, MAX_RESPONSE_BYTES).await.unwrap_or_default();
                Response::from_parts(head, body)
            }
            Self::There { server, token } => {
                let url = format!("{}{path}", server.trim_end_matches('/'));
                let token = format!("Bearer {}", token.expose_secret());
                let request = request
                    .uri(url)
                    .header(AUTHORIZATION, token)
                    .body(body)
                    .map_err(|_| CallError::Address(server.clone()))?;
                if !is_private(request.uri()) {
                    return Err(CallError::Open(server.clone()));
                }

                let response = remote::send(request, MAX_RESPONSE_BYTES).await;
                response.map_err(|source| CallError::Away { server: server.clone(), source })?
            }
        };

        let status = response.status();
        let not_understood = |_| CallError::NotUnderstood(status.as_u16());
        if status.is_success() {
            return serde_json::from_slice(response.body()).map_err(not_understood);
        }

        let problem = serde_json::from_slice(response.body()).map_err(not_understood)?;
        Err(CallError::Refused(Box::new(problem)))
    }
}

/// Whether the connection is encrypted or stays on this host.
fn is_private(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https") || library_http::is_loopback(uri)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    #[test]
    fn sends_a_token_only_over_https_or_loopback() {
        for (server, private) in [
            ("https://countersign.internal", true),
            ("http://127.0.0.1:8085", true),
            ("http://[::1]:8085", true),
            ("http://localhost:8085", true),
            ("http://countersign.internal", false),
            ("http://192.0.2.2:8085", false),
            ("http://localhost.example.org", false),
        ] {
            assert_eq!(is_private(&server.parse().unwrap()), private, "{server}");
        }
    }

    /// Posts an action to a server that sends these responses in turn.
    /// Returns the result and the number of attempts.
    async fn post_to_mock(responses: &[&str]) -> (Result<Value, CallError>, usize) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let caller = Caller::There {
            server: format!("http://{}", listener.local_addr().unwrap()),
            token: "token".into(),
        };

        let mut attempts = 0;
        let serve = async {
            for response in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let (mut request, mut part) = (Vec::new(), [0; 1_024]);
                while !request.ends_with(b"{}") {
                    let length = stream.read(&mut part).await.unwrap();
                    request.extend_from_slice(&part[..length]);
                }
                stream.write_all(response.as_bytes()).await.unwrap();
                attempts += 1;
            }
            std::future::pending().await
        };

        let body = Value::Object(serde_json::Map::new());
        let response = tokio::select! {
            response = caller.act("/acts", "k", &body) => response,
            () = serve => unreachable!("the server never returns"),
        };
        (response, attempts)
    }

    #[tokio::test]
    async fn retries_a_proxys_502_as_an_unknown_outcome() {
        let bad_gateway =
            "HTTP/1.1 502 Bad Gateway\r\ncontent-length: 6\r\nconnection: close\r\n\r\n<html>";
        let success = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}";
        let not_found =
            "HTTP/1.1 404 Not Found\r\ncontent-length: 6\r\nconnection: close\r\n\r\n<html>";
        let (response, attempts) = post_to_mock(&[bad_gateway, success]).await;
        assert!(response.is_ok() && attempts == 2, "{response:?}");

        // The client gives up after three attempts.
        let (response, attempts) = post_to_mock(&[bad_gateway; 3]).await;
        assert!(response.is_err_and(|error| error.is_unknown()) && attempts == 3, "{attempts}");

        // A 404 is a definite failure, so it is not retried.
        let (response, attempts) = post_to_mock(&[not_found, success]).await;
        assert!(response.is_err_and(|error| !error.is_unknown()) && attempts == 1, "{attempts}");
    }
}
