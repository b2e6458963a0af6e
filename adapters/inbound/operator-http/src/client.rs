//! A client for the local status socket of a running process.
//!
//! Invariant: responses are limited in time and size, and a truncated response is an error.

use application_core::Cause;
use axum::body::Bytes;
use axum::http::header::HOST;
use axum::http::{Request, Response};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::io::{
    self,
    ErrorKind::{ConnectionRefused, NotFound},
};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::time::timeout;

const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The sockets in a directory, sorted. Empty if the directory does not exist.
///
/// # Errors
/// When the folder cannot be read.
pub fn sockets(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry?.path());
    }
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "sock"));
    paths.sort();
    Ok(paths)
}

/// Requests a page such as `/readyz`. `None` if the socket's process has exited.
///
/// # Errors
/// The response timed out, was truncated or is too large.
pub async fn fetch(socket: &Path, page: &str) -> Result<Option<Response<Bytes>>, Cause> {
    let stream = match UnixStream::connect(socket).await {
        Ok(stream) => TokioIo::new(stream),
        Err(error) if matches!(error.kind(), NotFound | ConnectionRefused) => return Ok(None),
        Err(error) => return Err(error.into()),
    };

    let exchange = async {
        let (mut sender, connection) = http1::handshake(stream).await?;
        let request = Request::get(page).header(HOST, "localhost");
        let request = request.body(Empty::<Bytes>::new())?;
        let read_response = async move {
            let (head, body) = sender.send_request(request).await?.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await?.to_bytes();
            Ok(Some(Response::from_parts(head, body)))
        };
        // The connection makes progress only while it is polled too.
        let (response, _closed) = tokio::join!(read_response, connection);
        response
    };
    timeout(RESPONSE_TIMEOUT, exchange).await?
}
