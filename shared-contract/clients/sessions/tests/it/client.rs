//! A strict WebSocket client of the session service.
//!
//! It checks the schema of every message, and that all have the same `source`, the service's
//! identity. The service pushes each *update* (history entry) of an open session, and the client
//! checks that their sequence numbers have no gaps.

use crate::database::DEADLINE;
use crate::shop::{PROFILE, TOKEN};
use countersign_sessions::PATH;
use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use shared_contract::schema::Schema;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::LazyLock;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::{WebSocketStream, client_async};

static REPLY: LazyLock<Schema> =
    LazyLock::new(|| Schema::compile(inbound_operator_http::REPLY_SCHEMA).unwrap());

pub(crate) struct Client {
    socket: WebSocketStream<TcpStream>,
    requests: u32,
    /// The sequence number of each open session's last update.
    cursors: BTreeMap<String, u64>,
    /// The service's identity, from its first message.
    pub(crate) source: Option<Value>,
    /// Every update that the service has pushed.
    pub(crate) pushed: Vec<Value>,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Self {
        let mut request = format!("ws://{address}{PATH}").into_client_request().unwrap();
        let token = format!("Bearer {TOKEN}").parse().unwrap();
        request.headers_mut().insert("authorization", token);

        let stream = TcpStream::connect(address).await.unwrap();
        Self {
            socket: client_async(request, stream).await.unwrap().0,
            requests: 0,
            cursors: BTreeMap::new(),
            source: None,
            pushed: Vec::new(),
        }
    }

    /// Sends a request and returns the reply's data.
    pub(crate) async fn ask(&mut self, kind: &str, data: Value) -> Value {
        self.requests += 1;
        let id = self.requests.to_string();
        let request = json!({
            "specversion": "1.0", "id": id, "source": "urn:test", "type": format!("dasp.v1.{kind}"),
            "datacontenttype": "application/json", "requestid": id, "data": data,
        });
        self.socket.send(Message::text(request.to_string())).await.unwrap();

        loop {
            let mut message = self.receive().await;
            if message["requestid"] == *id {
                return message["data"].take();
            }
        }
    }

    pub(crate) async fn open(&mut self, session: &str) -> Value {
        self.ask("session.open", open_request(session, "orders", "1")).await
    }

    /// Returns the receipt's disposition (`accepted` or `duplicate`), or the error's code.
    pub(crate) async fn submit(
        &mut self,
        session: &str,
        id: &str,
        name: &str,
        input: Value,
    ) -> Value {
        let command =
            json!({ "session_id": session, "command_id": id, "name": name, "input": input });
        let mut receipt = self.ask("command", command).await;
        if receipt["error"].is_null() {
            receipt["disposition"].take()
        } else {
            receipt["error"]["code"].take()
        }
    }

    /// Opens a session with the command's id and submits the command there.
    pub(crate) async fn start(&mut self, id: &str, name: &str, fault: &str) {
        self.open(id).await;
        assert_eq!(self.submit(id, id, name, order(100, fault)).await, "accepted");
    }

    /// Waits for the push of a command's outcome.
    pub(crate) async fn outcome(&mut self, id: &str) -> Value {
        loop {
            let mut updates = self.pushed.iter().map(|event| &event["data"]);
            match updates.find(|data| data["kind"] == "command.outcome" && data["command_id"] == id)
            {
                Some(data) => return data["payload"].clone(),
                None => drop(self.receive().await),
            }
        }
    }

    pub(crate) async fn view(&mut self, session: &str) -> Value {
        self.ask("view.read", json!({ "session_id": session })).await
    }

    pub(crate) async fn updates(&mut self, session: &str, after: u64) -> Vec<Value> {
        let read = json!({ "session_id": session, "after": after, "limit": 100 });
        let page = self.ask("updates.read", read).await;
        page["events"].as_array().unwrap().clone()
    }

    async fn receive(&mut self) -> Value {
        let frame = timeout(DEADLINE, self.socket.next()).await.unwrap();
        let message: Value =
            serde_json::from_str(frame.unwrap().unwrap().to_text().unwrap()).unwrap();
        REPLY.check(&message).unwrap();

        let source = self.source.get_or_insert_with(|| message["source"].clone());
        let data = &message["data"];
        for event in data["events"].as_array().into_iter().flatten().chain([&message]) {
            assert_eq!(event["source"], *source);
        }

        let session = data["session_id"].as_str().unwrap_or_default().to_owned();
        if message["type"] == "dasp.v1.session.opened" {
            self.cursors.entry(session).or_insert(data["cursor"].as_u64().unwrap());
        } else if message["type"] == "dasp.v1.update" {
            let cursor = self.cursors.get_mut(&session).unwrap();
            *cursor += 1;
            assert_eq!(data["sequence"], *cursor);
            self.pushed.push(message.clone());
        }
        message
    }
}

pub(crate) fn open_request(session: &str, actor: &str, version: &str) -> Value {
    json!({ "session_id": session, "actor_id": actor, "profile": { "id": PROFILE, "version": version } })
}

/// A command's input. `fault` names the failure that its handler simulates, or is empty.
pub(crate) fn order(cents: i64, fault: &str) -> Value {
    json!({ "cents": cents, "fault": fault })
}
