//! A schema registry whose answers a test scripts.

use super::app::TestApp;
use crate::tcp_proxy::TcpProxy;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

pub fn use_registry(app: &TestApp, url: &str) {
    app.edit("[kafka]", &format!("[registry]\nurl = '{url}'\n[kafka]"));
}

/// Configures a mock registry that requires a login. `respond` gets a request's target and body,
/// and `None` is a 404. An answer's `error_code` is its status.
pub async fn use_mock_with(
    app: &TestApp,
    respond: impl Fn(&str, &Value) -> Option<Value> + Send + Sync + 'static,
) -> TcpProxy {
    let respond = Arc::new(respond);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = TcpProxy::to(listener.local_addr().unwrap()).await;
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond_to(BufReader::new(stream), Arc::clone(&respond)));
        }
    });

    use_registry(app, &format!("http://{}", proxy.address));
    app.edit("[registry]", "[registry]\nbasic-auth = 'ada:sesame'");
    proxy
}

async fn respond_to(
    mut stream: BufReader<TcpStream>,
    respond: Arc<impl Fn(&str, &Value) -> Option<Value>>,
) -> Option<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        stream.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
    }

    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut request = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut request).await.ok()?;

    let request = serde_json::from_slice(&request).unwrap_or_default();
    let (status, body) = match respond(head.split(' ').nth(1)?, &request) {
        // The base64 of `ada:sesame`.
        _ if !head.contains("authorization: Basic YWRhOnNlc2FtZQ==\r") => (401, json!({})),
        Some(body) => (body["error_code"].as_u64().unwrap_or(200), body),
        // The registry's code for "schema not found".
        None => (404, json!({ "error_code": 40403 })),
    };
    let response = format!(
        "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.to_string().len()
    );
    stream.write_all(response.as_bytes()).await.ok()
}

/// An Avro union of `bank.Deposited` and `bank.Withdrawn`, which both have the string `id` and the
/// integer `n`.
pub fn bank_union() -> Value {
    let fields = json!([{"name": "id", "type": "string"}, {"name": "n", "type": "int"}]);
    json!(
        ["bank.Deposited", "bank.Withdrawn"]
            .map(|name| json!({"type": "record", "name": name, "fields": fields}))
    )
}

/// A value of [`bank_union`] under schema id 1.
pub fn bank_value(branch: u8, id: &str, n: usize) -> Vec<u8> {
    // Avro's zigzag varint, for numbers that fit in two bytes.
    let varint = |number: usize| match u8::try_from(number / 64).unwrap() {
        0 => vec![u8::try_from(number * 2).unwrap()],
        high => vec![u8::try_from(number % 64 * 2 + 128).unwrap(), high],
    };
    let magic_byte_and_schema_id = vec![0, 0, 0, 0, 1];
    let union_index = vec![branch * 2];
    [magic_byte_and_schema_id, union_index, varint(id.len()), id.into(), varint(n)].concat()
}
