//! The environment and the database that every page names in its header and its title. The same
//! per-request state tells pages about the broker, development mode and the flags for CLI commands.
//!
//! Invariant: a visitor who is not signed in sees only the environment's name. Both are known
//! without a query, so that error pages have them while the database is unavailable.

use crate::installation::Installation;
use application_core::operator::ports::OperatorView;
use application_core::operator::ports::development::DevelopmentView;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::uri::Authority;
use axum::middleware::Next;
use axum::response::Response;
use library_operator_api::target::Target;
use maud::{Html, html};
use std::cell::Cell;
use std::sync::Arc;

struct Banner {
    installation: Installation,
    /// The database's name and its server's address.
    location: Option<(String, String)>,
    signed_in: Cell<bool>,
    /// How the page's commands reach this deployment.
    target: Target,
}

tokio::task_local! {
    /// An error becomes a page in `IntoResponse`, which has no access to the request.
    static BANNER: Banner;
}

/// Provides the banner to the pages of a request.
pub(super) async fn provide(
    State(view): State<Arc<dyn OperatorView>>,
    request: Request,
    next: Next,
) -> Response {
    let mut installation = request.extensions().get::<Installation>().cloned().unwrap_or_default();

    // Development features need a database that is marked for development. It may have been
    // replaced since `countersign dev` started.
    if let Some(development) = &installation.development
        && !development.is_marked().await.unwrap_or(false)
    {
        installation.development = None;
    }

    let target = match &installation.profile {
        Some(profile) => Target { profile: Some(profile.clone()), ..Target::default() },
        None => Target { server: origin(request.headers()), ..Target::default() },
    };
    let location = view.location();
    let banner = Banner { installation, location, signed_in: Cell::new(false), target };
    BANNER.scope(banner, next.run(request)).await
}

/// The origin under which the reader has reached the console. Behind a proxy that does not say, the
/// page's script corrects it.
fn origin(headers: &HeaderMap) -> Option<String> {
    let header = |name: &str| headers.get(name)?.to_str().ok()?.split(',').next();
    let host: Authority = header("x-forwarded-host").or_else(|| header("host"))?.parse().ok()?;
    let is_local = matches!(host.host(), "localhost" | "127.0.0.1" | "[::1]");
    let is_plain = is_local && header("x-forwarded-proto") != Some("https");
    Some(format!("{}://{host}", if is_plain { "http" } else { "https" }))
}

/// The flags that point the page's commands at this deployment.
pub(crate) fn target() -> Target {
    BANNER.try_with(|banner| banner.target.clone()).unwrap_or_default()
}

/// Lets the current request's page name the database.
pub(super) fn reveal_database() {
    let _ = BANNER.try_with(|banner| banner.signed_in.set(true));
}

/// The broker's name, as the subject of a sentence.
pub(crate) fn broker() -> &'static str {
    let broker = BANNER.try_with(|banner| banner.installation.broker);
    broker.unwrap_or_else(|_| Installation::default().broker)
}

/// The port that reads payloads without an audit entry. It is set only in the console of
/// `countersign dev` on a development database, so it also tells whether the console runs there.
pub(crate) fn development() -> Option<Arc<dyn DevelopmentView>> {
    BANNER.try_with(|banner| banner.installation.development.clone()).ok().flatten()
}

/// The start of the tab's title, which stays visible in a narrow tab.
pub(super) fn title_prefix() -> String {
    let Visible { environment, location } = visible();
    match (environment, location) {
        (Some(environment), Some((database, _))) => format!("{environment} ({database}) · "),
        (Some(environment), None) => format!("{environment} · "),
        (None, Some((database, server))) => format!("{database} on {server} · "),
        (None, None) => String::new(),
    }
}

/// The banner for a page's header.
pub(super) fn markup() -> Html {
    let Visible { environment, location } = visible();
    html! { @if environment.is_some() || location.is_some() { p.deployment {
        @if let Some(environment) = environment { span.environment { (environment) } " " }
        @if let Some((database, server)) = location { span { "Database " strong { (database) } " on " (server) } }
    } } }
}

/// The parts of the banner that the current visitor may see.
#[derive(Default)]
struct Visible {
    environment: Option<String>,
    /// The database's name and its server's address.
    location: Option<(String, String)>,
}

fn visible() -> Visible {
    let visible = BANNER.try_with(|banner| {
        let location = banner.location.clone().filter(|_| banner.signed_in.get());
        Visible { environment: banner.installation.environment.clone(), location }
    });
    visible.unwrap_or_default()
}
