//! HTTP, Server-Sent Events and WebSocket clients for DASP, the session protocol. A client opens a
//! session, submits commands to it, and reads its numbered updates. Messages are `CloudEvents`.
//! The test service is a printer, whose main session is `printing`.

use crate::harness::TOKEN;
use crate::sessions::printing::LIMIT;
use futures_util::{SinkExt as _, StreamExt as _};
use inbound_operator_http::{Caller, SESSIONS};
use serde_json::{Value, json};
use shared_contract::schema::Schema;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::LazyLock;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::{WebSocketStream, client_async};

static REPLY: LazyLock<Schema> = LazyLock::new(|| {
    Schema::compile(include_str!("../../../src/sessions/reply.schema.json")).unwrap()
});

pub(crate) fn caller(address: SocketAddr) -> Caller {
    Caller::There { server: format!("http://{address}"), token: TOKEN.into() }
}

pub(crate) fn message(kind: &str, request: &str, data: &Value) -> Value {
    json!({
        "specversion": "1.0", "id": request, "source": "urn:test", "type": format!("dasp.v1.{kind}"),
        "datacontenttype": "application/json", "requestid": request, "data": data,
    })
}

/// Sends a message by `POST`, and returns the reply's kind and data.
pub(crate) async fn call(address: SocketAddr, kind: &str, data: Value) -> (String, Value) {
    let message = message(kind, "r1", &data);
    let response = caller(address).act(SESSIONS, "unused", &message).await;
    let mut reply = response.unwrap();
    assert_eq!(reply["requestid"], "r1");
    REPLY.check(&reply).unwrap();
    let kind = reply["type"].as_str().unwrap().to_owned();
    (kind.replace("dasp.v1.", ""), reply["data"].take())
}

/// The data of a `session.open` message.
pub(crate) fn open(session: &str) -> Value {
    let profile = json!({ "id": "https://example.org/printing", "version": "1" });
    json!({ "session_id": session, "actor_id": "printer", "profile": profile })
}

/// The data of a `command` message that prints `pages` pages.
pub(crate) fn print(id: &str, pages: u32) -> Value {
    json!({ "session_id": "printing", "command_id": id, "name": "print", "input": { "pages": pages } })
}

/// The data of an `updates.read` message, for the updates after the sequence `after`.
pub(crate) fn page(after: usize, limit: usize) -> Value {
    json!({ "session_id": "printing", "after": after, "limit": limit })
}

/// Submits a command. Returns its disposition, with the admission sequence or the error code.
pub(crate) async fn submit(address: SocketAddr, command: Value) -> (String, Value) {
    let (kind, mut data) = call(address, "command", command).await;
    assert_eq!(kind, "receipt", "{data}");
    let detail = if data["error"].is_null() {
        data["admission_sequence"].take()
    } else {
        data["error"]["code"].take()
    };
    (data["disposition"].as_str().unwrap().to_owned(), detail)
}

/// Sends a message that must fail, and returns the error code.
pub(crate) async fn failure(address: SocketAddr, kind: &str, data: Value) -> Value {
    let (kind, mut data) = call(address, kind, data).await;
    assert_eq!(kind, "failure", "{data}");
    data["error"]["code"].take()
}

pub(crate) async fn outcome(address: SocketAddr, session: &str, command: &str) -> Value {
    let of = json!({ "session_id": session, "command_id": command });
    call(address, "outcome.read", of).await.1
}

/// Returns the message data with one member set.
pub(crate) fn with_member(mut command: Value, member: &str, value: Value) -> Value {
    command[member] = value;
    command
}

/// Sends a request, and returns the connection with the response unread.
pub(crate) async fn start_request(
    address: SocketAddr,
    method: &str,
    path: &str,
    header: &str,
    body: &str,
) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nhost: test\r\nauthorization: Bearer {TOKEN}\r\n{header}\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    BufReader::new(stream)
}

/// The status code of a `GET` request with one extra header line.
pub(crate) async fn status(address: SocketAddr, path: &str, header: &str) -> u16 {
    let mut response = start_request(address, "GET", path, header, "").await;
    let mut head = [0; "HTTP/1.1 200".len()];
    response.read_exact(&mut head).await.unwrap();
    std::str::from_utf8(&head["HTTP/1.1 ".len()..]).unwrap().parse().unwrap()
}

/// Server-Sent Events of a session.
pub(crate) struct Events(BufReader<TcpStream>);

impl Events {
    pub(crate) async fn of(address: SocketAddr, session: &str, after: u32) -> Self {
        let after = format!("last-event-id: {after}");
        Self(start_request(address, "GET", &format!("{SESSIONS}/{session}"), &after, "").await)
    }

    /// The next event, or `None` once the stream has ended.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        let read = async {
            let mut line = String::new();
            while self.0.read_line(&mut line).await.unwrap() > 0 {
                if let Some(event) = line.strip_prefix("data: ") {
                    return serde_json::from_str(event).unwrap();
                }
                // The last chunk; the connection itself stays open for a while.
                if line == "0\r\n" {
                    break;
                }
                line.clear();
            }
            None
        };
        timeout(LIMIT, read).await.unwrap()
    }
}

/// A WebSocket client that buffers pushed messages while it waits for a reply.
pub(crate) struct WebSocketClient {
    socket: WebSocketStream<TcpStream>,
    pushed: VecDeque<Value>,
    requests_sent: u32,
}

impl WebSocketClient {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let mut request = format!("ws://{address}{SESSIONS}").into_client_request().unwrap();
        let token = format!("Bearer {TOKEN}").parse().unwrap();
        request.headers_mut().insert("authorization", token);
        let stream = TcpStream::connect(address).await.unwrap();
        let (socket, _) = client_async(request, stream).await.unwrap();
        Self { socket, pushed: VecDeque::new(), requests_sent: 0 }
    }

    pub(crate) async fn call(&mut self, kind: &str, data: Value) -> Value {
        self.requests_sent += 1;
        let request = self.requests_sent.to_string();
        let text = message(kind, &request, &data).to_string();
        self.socket.send(Message::text(text)).await.unwrap();
        loop {
            let mut received = self.receive().await.unwrap();
            if received["requestid"] == *request {
                return received["data"].take();
            }
            self.pushed.push_back(received);
        }
    }

    /// Repeats a request without reading any reply, until the server closes the connection.
    pub(crate) async fn stall(&mut self, kind: &str, data: &Value) {
        let request = Message::text(message(kind, "unread", data).to_string());
        let repeat = async { while self.socket.send(request.clone()).await.is_ok() {} };
        timeout(LIMIT, repeat).await.expect("the server closes the connection");
    }

    /// The next pushed message, or `None` once the connection is closed.
    pub(crate) async fn pushed(&mut self) -> Option<Value> {
        match self.pushed.pop_front() {
            Some(message) => Some(message),
            None => self.receive().await,
        }
    }

    async fn receive(&mut self) -> Option<Value> {
        let message = timeout(LIMIT, self.socket.next()).await.unwrap();
        match message.unwrap().unwrap() {
            Message::Text(text) => Some(serde_json::from_str(&text).unwrap()),
            _ => None,
        }
    }
}
