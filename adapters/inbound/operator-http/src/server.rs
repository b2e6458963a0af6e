//! Health and metrics pages, and the local Unix socket that serves them.
//!
//! Invariant: a page is rendered for each request and never cached.

use crate::request_scope;
use axum::Router;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE};
use axum::response::IntoResponse as _;
use axum::routing::get;
use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::UnixListener;
use tokio::task::JoinHandle;

/// A page's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Selects the status: 200 if true, otherwise 503.
    pub yes: bool,
    /// The response body.
    pub body: Body,
}

/// A response body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// One JSON document.
    Json(String),
    /// Metrics in the OpenMetrics text format.
    Metrics(String),
}

/// Renders a page. It must not block.
pub type Page = Arc<dyn Fn() -> Answer + Send + Sync>;

/// A server on a Unix socket. Dropping it stops the server and removes the socket.
#[derive(Debug)]
pub struct LocalServer {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl LocalServer {
    /// Serves pages such as `/readyz` on `PID.sock` in `folder`, which is created if needed.
    /// Requires a tokio runtime.
    ///
    /// # Errors
    /// The directory or socket cannot be created. Socket paths are limited to about 100 bytes.
    pub fn start(folder: &Path, pages: Vec<(&'static str, Page)>) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let path = folder.join(format!("{}.sock", std::process::id()));
        // An existing socket was left by an earlier process with the same PID.
        let _ = std::fs::remove_file(&path);
        let listener = UnixListener::bind(&path)?;
        std::fs::set_permissions(&path, Permissions::from_mode(0o600))?;

        let task = tokio::spawn(async move {
            if let Err(error) = axum::serve(listener, self::pages(pages)).await {
                tracing::warn!(%error, "the local status socket failed; `countersign describe` cannot reach this process until it restarts");
            }
        });
        Ok(Self { path, task })
    }

    /// The socket's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        self.task.abort();
        // The socket may already have been removed.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// A router that serves the pages without authentication.
pub fn pages(pages: Vec<(&'static str, Page)>) -> Router {
    pages.into_iter().fold(Router::new(), |router, (name, page)| {
        let handler = move || request_scope::scope(async move { answer(page()) });
        router.route(name, get(handler))
    })
}

fn answer(Answer { yes, body }: Answer) -> impl axum::response::IntoResponse {
    let (kind, body) = match body {
        Body::Json(json) => ("application/json", json),
        Body::Metrics(text) => ("application/openmetrics-text; version=1.0.0; charset=utf-8", text),
    };
    let status = if yes { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "no-store"), (CONNECTION, "close")];
    (status, headers, body).into_response()
}
