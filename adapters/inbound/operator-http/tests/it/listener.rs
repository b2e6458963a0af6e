//! Clients that do not speak as they should, over a real connection.

use crate::harness::{ApiHarness, OUTBOX, TOKEN};
use inbound_operator_http::OperatorServer;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The first line of the answer to these bytes; the connection stays open on this side.
async fn send(server: &OperatorServer, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = format!(
        "POST {OUTBOX}/e/dispositions HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {TOKEN}\r\n\
         idempotency-key: k\r\ncontent-type: application/json\r\n{head}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4_096];
    let count = stream.read(&mut answer).await.unwrap();
    let answer = String::from_utf8(answer[..count].to_vec()).unwrap();
    answer.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn a_connection_has_one_request() {
    let harness = ApiHarness::new().await;
    let server = OperatorServer::start("127.0.0.1:0".parse().unwrap(), harness.guarded());
    let server = server.await.unwrap();
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let requests = "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(3);
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut answers = Vec::new();
    // What was not read may end the connection with an error, after the answer.
    let _ = stream.read_to_end(&mut answers).await;
    let answers = String::from_utf8(answers).unwrap();
    assert_eq!(answers.matches("HTTP/1.1 401").count(), 1, "{answers}");
}

#[tokio::test]
async fn who_is_slow_or_says_two_things_is_refused() {
    let harness = ApiHarness::new().await;
    let server = OperatorServer::start("127.0.0.1:0".parse().unwrap(), harness.guarded());
    let server = server.await.unwrap();
    for (head, body, status) in [
        ("content-length: 2", "{}", "400"),
        ("content-length: 100", "{", "408"),
        ("content-length: 2\r\ncontent-length: 3", "{}", "400"),
        ("content-length: -1", "", "400"),
    ] {
        let answer = send(&server, head, body).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{head}: {answer}"
        );
    }
}

#[tokio::test]
async fn whoever_says_nothing_keeps_nobody_waiting() {
    let harness = ApiHarness::new().await;
    let server = OperatorServer::start("127.0.0.1:0".parse().unwrap(), harness.guarded());
    let server = server.await.unwrap();
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(server.address()).await.unwrap());
    }
    // Well before the first of them is given up for its silence.
    let answer = send(&server, "content-length: 2", "{}");
    let answer = timeout(Duration::from_secs(10), answer).await;
    assert!(answer.is_ok_and(|answer| answer.starts_with("HTTP/1.1 400")));
}
