//! Authenticated requests with which the outage tests probe the operator API and a session host,
//! which is a service that runs clients' commands. Each request needs the database.

use serde_json::json;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

// The command handler that a session addresses, and the id of its set of commands.
pub(super) const ACTOR: &str = "orders";
pub(super) const PROFILE: &str = "urn:example:orders";

#[derive(Clone, Copy)]
pub(super) enum Api {
    Operators(SocketAddr),
    Sessions(SocketAddr),
}

impl Api {
    /// Whether a request that needs the database succeeds.
    pub(super) async fn accepts(self, token: String) -> bool {
        let response = self.send(&token).await.unwrap_or_default();
        response.split(' ').nth(1) == Some("200")
    }

    async fn send(self, token: &str) -> std::io::Result<String> {
        let (address, method, resource, body) = match self {
            Self::Operators(address) => (address, "GET", "inbox", String::new()),
            Self::Sessions(address) => (address, "POST", "sessions", open_session()),
        };
        let request = format!(
            "{method} /internal/operations/messaging/{resource} HTTP/1.0\r\n\
             host: {address}\r\nauthorization: Bearer {token}\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );

        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(request.as_bytes()).await?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }
}

/// The CloudEvent that opens a session.
fn open_session() -> String {
    let message = json!({
        "specversion": "1.0",
        "id": "1",
        "requestid": "1",
        "source": "urn:example:desk",
        "datacontenttype": "application/json",
        "type": "dasp.v1.session.open",
        "data": {
            "session_id": "probe",
            "actor_id": ACTOR,
            "profile": { "id": PROFILE, "version": "1" },
        },
    });
    message.to_string()
}
