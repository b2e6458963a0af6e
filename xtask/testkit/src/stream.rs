//! Administers and reads a JetStream stream, without the product's client.

use crate::nats::Nats;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A stream, given by its server and its name.
#[derive(Clone, Copy)]
pub struct Stream<'a>(pub &'a Nats, pub &'a str);

pub struct StoredMessage {
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Stream<'_> {
    /// Creates the stream with the server's defaults, except for `settings`.
    pub fn create(self, subject: &str, settings: Value) {
        let defaults = json!({"name": self.1, "subjects": [subject]});
        self.call("CREATE", merge(defaults, settings));
    }

    pub fn update(self, settings: Value) {
        self.call("UPDATE", merge(self.info()["config"].take(), settings));
    }

    pub fn delete(self) {
        // A repeated request finds the stream gone.
        self.0.answer(&format!("STREAM.DELETE.{}", self.1), &json!({}));
    }

    pub fn info(self) -> Value {
        self.call("INFO", json!({}))
    }

    /// Every message in sequence order. The stream must have no gaps.
    pub fn messages(self) -> Vec<StoredMessage> {
        let state = self.info()["state"].take();
        let [first, last] = ["first_seq", "last_seq"].map(|name| state[name].as_u64().unwrap());
        let message = |sequence| {
            let message = self.call("MSG.GET", json!({"seq": sequence}))["message"].take();
            let decode = |name: &str| STANDARD.decode(message[name].as_str().unwrap_or_default());
            let block = String::from_utf8(decode("hdrs").unwrap()).unwrap();
            let headers = block.lines().filter_map(|line| line.split_once(": "));
            StoredMessage {
                headers: headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
                body: decode("data").unwrap(),
            }
        };
        // A stream that never had a message reports 0 for both.
        (first.max(1)..=last).map(message).collect()
    }

    pub fn event_ids(self) -> Vec<String> {
        let messages = self.messages().into_iter();
        messages.map(|message| message.headers["id"].clone()).collect()
    }

    /// Sends `$JS.API.STREAM.ENDPOINT.NAME` for this stream, and asserts that it succeeds.
    #[track_caller]
    pub fn call(self, endpoint: &str, body: Value) -> Value {
        let response = self.0.answer(&format!("STREAM.{endpoint}.{}", self.1), &body);
        assert!(response["error"].is_null(), "{endpoint}: {response}");
        response
    }
}

fn merge(mut config: Value, settings: Value) -> Value {
    for (name, value) in settings.as_object().unwrap() {
        config[name] = value.clone();
    }
    config
}
