//! The page that shows a runbook. It needs no sign-in.

use super::auth::signed_in_user;
use super::page::{ErrorPage, layout};
use super::runbooks;
use crate::guard::Guard;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::Response;
use std::sync::Arc;

pub(crate) async fn show(
    State(guard): State<Arc<Guard>>,
    name: Option<Path<String>>,
    headers: HeaderMap,
) -> Result<Response, ErrorPage> {
    let name = name.as_ref().map(|Path(name)| name.as_str());
    let (title, body) = runbooks::find(name).ok_or_else(|| {
        ErrorPage::new(
            404,
            "There is no runbook with this name. `/console/runbooks` lists all of them.",
        )
    })?;
    let principal = signed_in_user(&guard, &headers).await;
    Ok(layout(principal.as_ref(), title, &body))
}
