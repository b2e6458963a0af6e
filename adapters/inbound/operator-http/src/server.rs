//! The pages, and the local socket they are served on.
//!
//! Invariant: a page is made anew for each request and says how things stand at that moment.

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

/// What a page says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// Whether the answer is yes: 200, otherwise 503.
    pub yes: bool,
    /// The document.
    pub body: Body,
}

/// A document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// One JSON document.
    Json(String),
    /// Metrics as text, in the format of OpenMetrics.
    Metrics(String),
}

/// Makes a page; it must not block.
pub type Page = Arc<dyn Fn() -> Answer + Send + Sync>;

/// Serves until it is dropped, and removes its socket then.
#[derive(Debug)]
pub struct LocalServer {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl LocalServer {
    /// Serves pages such as `/readyz` on `PID.sock` in a folder, which is made when it is missing. Needs a
    /// runtime.
    ///
    /// # Errors
    /// When the system refuses the folder or the socket; a path of more than some 100 bytes is refused.
    pub fn start(folder: &Path, pages: Vec<(&'static str, Page)>) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        let path = folder.join(format!("{}.sock", std::process::id()));
        // Whoever had this number before is dead.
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

    /// The socket.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        self.task.abort();
        // Gone is as good as removed.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// The paths of pages, for whoever can reach them.
pub fn pages(pages: Vec<(&'static str, Page)>) -> Router {
    pages
        .into_iter()
        .fold(Router::new(), |router, (name, page)| {
            let handler = move || request_scope::scope(async move { answer(page()) });
            router.route(name, get(handler))
        })
}

fn answer(Answer { yes, body }: Answer) -> impl axum::response::IntoResponse {
    let (kind, body) = match body {
        Body::Json(json) => ("application/json", json),
        Body::Metrics(text) => (
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            text,
        ),
    };
    let status = if yes {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let headers = [
        (CONTENT_TYPE, kind),
        (CACHE_CONTROL, "no-store"),
        (CONNECTION, "close"),
    ];
    (status, headers, body).into_response()
}
