//! Tests of the operator API, the console and sessions.
//! This file tests the health pages on the local Unix socket.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod harness;
mod inbox;
mod killed;
mod listener;
mod operator;
mod sessions;

use inbound_operator_http::{Answer, Body, LocalServer, Page, fetch, sockets};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[tokio::test]
async fn serves_the_current_status_on_a_private_socket() {
    let folder = tempfile::tempdir().unwrap();
    let run = folder.path().join("run");
    assert!(sockets(&run).unwrap().is_empty());

    let ready = Arc::new(AtomicBool::new(false));
    let page: Page = {
        let ready = Arc::clone(&ready);
        Arc::new(move || Answer {
            yes: ready.load(Ordering::Relaxed),
            body: Body::Json("{}".to_owned()),
        })
    };
    let server = LocalServer::start(&run, vec![("/readyz", page)]).unwrap();
    let path = server.path().to_owned();
    assert_eq!(sockets(&run).unwrap(), std::slice::from_ref(&path));

    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!((mode(&run), mode(&path)), (0o700, 0o600));

    let status = async |path: &Path, page| {
        let response = fetch(path, page).await.unwrap();
        response.map(|response| response.status().as_u16())
    };
    assert_eq!(status(&path, "/readyz").await, Some(503));

    ready.store(true, Ordering::Relaxed);
    assert_eq!(status(&path, "/readyz").await, Some(200));
    assert_eq!(status(&path, "/other").await, Some(404));

    drop(server);
    assert!(!path.exists());
    assert_eq!(status(&path, "/readyz").await, None);
}

#[tokio::test]
async fn a_truncated_response_is_an_error() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("1.sock");
    let listener = tokio::net::UnixListener::bind(&path).unwrap();

    for (body, whole) in [("{}", true), ("{", false)] {
        let response = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_ne!(stream.read(&mut [0; 1_024]).await.unwrap(), 0);
            let response = format!("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{body}");
            stream.write_all(response.as_bytes()).await.unwrap();
        };
        let (fetched, ()) = tokio::join!(fetch(&path, "/readyz"), response);
        assert_eq!(fetched.is_ok(), whole, "{body}");
    }
}

#[tokio::test]
async fn replaces_a_stale_socket_file() {
    let folder = tempfile::tempdir().unwrap();
    let stale = folder.path().join(format!("{}.sock", std::process::id()));
    drop(std::os::unix::net::UnixListener::bind(&stale).unwrap());
    assert!(fetch(&stale, "/").await.unwrap().is_none());
    let server = LocalServer::start(folder.path(), Vec::new()).unwrap();
    let response = fetch(server.path(), "/").await.unwrap().unwrap();
    assert_eq!(response.status(), 404);
}
