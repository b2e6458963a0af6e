//! Malformed, slow and idle HTTP clients, over a real connection.

use crate::harness::{ApiHarness, OUTBOX, TOKEN};
use inbound_operator_http::OperatorServer;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Sends a raw request without closing the connection, and returns the response's status line.
async fn send(server: &OperatorServer, head: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let request = format!(
        "POST {OUTBOX}/e/dispositions HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {TOKEN}\r\n\
         idempotency-key: k\r\ncontent-type: application/json\r\n{head}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = vec![0; 4_096];
    let count = stream.read(&mut response).await.unwrap();
    let response = String::from_utf8(response[..count].to_vec()).unwrap();
    response.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn serves_one_request_per_connection() {
    let harness = ApiHarness::new().await;
    let server = OperatorServer::start("127.0.0.1:0".parse().unwrap(), harness.authenticated());
    let server = server.await.unwrap();
    let mut stream = TcpStream::connect(server.address()).await.unwrap();
    let requests = "GET / HTTP/1.1\r\nhost: a\r\n\r\n".repeat(3);
    stream.write_all(requests.as_bytes()).await.unwrap();
    let mut responses = Vec::new();

    // The unread requests may cause a connection reset after the response.
    let _ = stream.read_to_end(&mut responses).await;
    let responses = String::from_utf8(responses).unwrap();
    assert_eq!(responses.matches("HTTP/1.1 401").count(), 1, "{responses}");
}

#[tokio::test]
async fn rejects_a_slow_body_or_an_invalid_content_length() {
    let harness = ApiHarness::new().await;
    let server = OperatorServer::start("127.0.0.1:0".parse().unwrap(), harness.authenticated());
    let server = server.await.unwrap();

    for (head, body, status) in [
        // A complete body reaches the route, which rejects it for its missing fields.
        ("content-length: 2", "{}", "400"),
        // The rest of this body never arrives.
        ("content-length: 100", "{", "408"),
        ("content-length: 2\r\ncontent-length: 3", "{}", "400"),
        ("content-length: -1", "", "400"),
    ] {
        let response = send(&server, head, body).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{head}: {response}");
    }
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() {
    let harness = ApiHarness::new().await;
    let server = OperatorServer::start("127.0.0.1:0".parse().unwrap(), harness.authenticated());
    let server = server.await.unwrap();

    // The server lets only 256 connections wait for their headers.
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(server.address()).await.unwrap());
    }

    // The route's 400 must arrive well before the first idle connection times out.
    let response = send(&server, "content-length: 2", "{}");
    let response = timeout(Duration::from_secs(10), response).await;
    assert!(response.is_ok_and(|response| response.starts_with("HTTP/1.1 400")));
}
