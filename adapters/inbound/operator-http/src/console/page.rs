//! The HTML that all pages of the web console share, in four parts: the page layout, the sign-in
//! pages, error pages, and the formatting of messages, commands, times and numbers.
//!
//! The *banner* is the line that names the deployment's environment and database. A *runbook* is
//! the help page for a problem code. "The script" is `/console/script.js`, which is optional.

use super::context::{Context, url};
use super::words::label;
use super::{banner, confirmation, navigation, runbooks};
use crate::api::ApiError;
use crate::api::problem::Code;
use application_core::operator::Principal;
use axum::http::StatusCode;
use axum::response::{self, IntoResponse, Response};
use domain_core::severity::code;
use library_operator_api::wire::{Current, Problem};
use maud::{DOCTYPE, Html, html};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const SECONDS_PER_MINUTE: u64 = 60;
const SECONDS_PER_HOUR: u64 = 60 * SECONDS_PER_MINUTE;
const SECONDS_PER_DAY: u64 = 24 * SECONDS_PER_HOUR;

// The page layout.

/// The visitor, as far as the page's header depends on them.
#[derive(Clone, Copy)]
enum Visitor<'a> {
    Anonymous,
    SignedIn(&'a Principal),
    /// Signed in at an SSO proxy, whose session the console cannot end.
    SignedInAtProxy(&'a Principal),
}

/// A page for the signed-in principal.
pub(crate) fn page(context: &Context, title: &str, body: &Html) -> Response {
    let principal = &context.who;
    let visitor = if context.forwarded {
        Visitor::SignedInAtProxy(principal)
    } else {
        Visitor::SignedIn(principal)
    };
    page_with_navigation(visitor, &context.path, title, body)
}

/// A runbook's page, which needs no sign-in.
pub(crate) fn layout(principal: Option<&Principal>, title: &str, body: &Html) -> Response {
    let visitor = principal.map_or(Visitor::Anonymous, Visitor::SignedIn);
    page_with_navigation(visitor, "/console/runbooks", title, body)
}

/// `path` is the page's own, which the navigation highlights.
fn page_with_navigation(visitor: Visitor<'_>, path: &str, title: &str, body: &Html) -> Response {
    let content = html! {
        header {
            (banner::markup())
            a.brand href="/console" { (brand()) }
            (visitor_controls(visitor))
            (navigation::sections(path))
        }
        (navigation::pages(path))
        (confirmation::markup())
        main #main { h1 { (title) } (body) }
        p #stale role="status" hidden { "This page may be out of date: the last refresh failed. Reload it to see why." }
    };
    document(title, &content).into_response()
}

/// The search box and the user's name, or else a link to sign in.
fn visitor_controls(visitor: Visitor<'_>) -> Html {
    let (Visitor::SignedIn(principal) | Visitor::SignedInAtProxy(principal)) = visitor else {
        return html! { p.who { a href="/console" { "Sign in" } } };
    };

    let can_sign_out = matches!(visitor, Visitor::SignedIn(_));
    html! {
        form.search role="search" action="/console/search" {
            input type="search" name="q" aria-label="Search by id" required maxlength="256" autocomplete="off"
                placeholder="Aggregate id, event id, subscription or ticket";
            button { "Search" }
        }
        form.who method="post" action="/console/sign-out" {
            span title="Signed in" { (principal.name) }
            @if can_sign_out { button.quiet { "Sign out" } }
        }
    }
}

/// A page without navigation, for signing in and for errors.
fn standalone_page(status: StatusCode, title: &str, body: &Html) -> Response {
    let content = html! {
        main.narrow {
            p.brand { (brand()) }
            (banner::markup())
            h1 { (title) }
            (body)
        }
    };
    (status, document(title, &content)).into_response()
}

/// The product's icon and name.
fn brand() -> Html {
    html! { img src="/console/icon.svg" alt="" width="28" height="28"; "Countersign" }
}

/// A complete HTML document, with the console's stylesheet and script.
fn document(title: &str, body: &Html) -> response::Html<String> {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (banner::title_prefix()) (title) " · Countersign" }
                link rel="icon" href="/console/icon.svg";
                link rel="stylesheet" href="/console/style.css";
                script src="/console/script.js" defer {}
            }
            body { (body) }
        }
    };
    response::Html(markup.into_string())
}

// The sign-in pages.

/// The sign-in page, which leads to `return_url` afterwards. `problem` says why the last token was
/// rejected.
pub(crate) fn sign_in(return_url: &str, problem: Option<&str>, offers_sso: bool) -> Response {
    let token_form = html! {
        form.sheet method="post" action="/console/sign-in" {
            input type="hidden" name="to" value=(return_url);
            label for="token" { "Bearer token" }
            p #token-hint { "The token that API clients send as " code { "Authorization: Bearer" }
                ". Get one from your identity provider, as " code { "docs/guides/single-sign-on.md" }
                " describes. In development, " code { "countersign serve" } " prints one at startup." }
            input #token type="password" name="token" required autocomplete="off" aria-describedby="token-hint" autofocus[!offers_sso];
            div.row { button { "Sign in" } }
        }
    };

    let body = html! {
        @if let Some(problem) = problem { p.refused role="alert" { (problem) } }
        @if offers_sso {
            p.subject { a.button href=(sso_url(return_url)) { "Continue with single sign-on" } }
            details.filter { summary { "Use a token instead" } (token_form) }
        } @else {
            (token_form)
        }
        p.fine { "Cannot sign in? " (runbooks::link(code::NO_TOKEN)) }
    };
    standalone_page(StatusCode::UNAUTHORIZED, "Sign in", &body)
}

/// The URL that begins single sign-on, and returns to `return_url`.
pub(crate) fn sso_url(return_url: &str) -> String {
    url("/console/sso", &[("to", return_url)])
}

/// A page that submits a token to the sign-in form. Without JavaScript it needs a click.
pub(crate) fn post_token(token: &str, return_url: &str) -> Response {
    let body = html! {
        main.narrow {
            h1 { "Signing in" }
            form.sheet method="post" action="/console/sign-in" data-auto-submit {
                input type="hidden" name="to" value=(return_url);
                input type="hidden" name="token" value=(token);
                div.row { button { "Continue" } }
            }
        }
    };
    document("Signing in", &body).into_response()
}

/// A page that opens `target`, or reloads itself if that is empty. Unlike an HTTP redirect, it
/// starts a new same-site navigation, to which the Content-Security-Policy's `form-action` does not
/// apply.
pub(crate) fn redirect(target: &str) -> Response {
    // The number is the delay in seconds.
    let refresh = if target.is_empty() { "0".to_owned() } else { format!("0; url={target}") };
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                title { "Countersign" }
                meta http-equiv="refresh" content=(refresh);
            }
            body { a href=(target) { "Continue" } }
        }
    };
    response::Html(markup.into_string()).into_response()
}

// Error pages.

/// The page for an unknown URL.
pub(crate) async fn missing() -> ErrorPage {
    ErrorPage::new(
        404,
        "This page does not exist, or its action is no longer available. Check the URL.",
    )
}

/// An error, shown as its own page or within a form. It holds the API's RFC 9457 problem document.
#[derive(Debug)]
pub(crate) struct ErrorPage(pub(crate) Box<Problem>);

impl From<ApiError> for ErrorPage {
    fn from(error: ApiError) -> Self {
        Self(error.problem)
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let Self(problem) = &self;
        let status = StatusCode::from_u16(problem.status).unwrap_or_default();
        let title = if status == StatusCode::NOT_FOUND { "Not found" } else { "Request failed" };
        let body = html! {
            (self.markup())
            p { a href="/console" { "Back to the overview" } }
            form method="post" action="/console/sign-out" { button.quiet { "Sign in as another user" } }
        };
        standalone_page(status, title, &body)
    }
}

impl ErrorPage {
    /// An error of the console itself, which has no API code.
    pub(crate) fn new(status: u16, detail: &str) -> Self {
        let detail = detail.to_owned();
        Self(Box::new(Problem { status, detail, ..Problem::default() }))
    }

    /// Replaces the JSON pointer at the start of each validation error with its field's label.
    /// With the pair `("since", "From")` in `labels`, `/events/since: …` becomes `From: …`.
    #[must_use]
    pub(crate) fn labelled(mut self, labels: &[(&str, &str)]) -> Self {
        let Self(problem) = &mut self;
        for message in &mut problem.errors {
            let Some((pointer, text)) = message.split_once(": ") else {
                continue;
            };
            // The innermost member that has a label names the field.
            let label = pointer
                .rsplit('/')
                .find_map(|member| labels.iter().find(|(name, _)| *name == member));
            if let Some((_, label)) = label {
                *message = format!("{label}: {text}");
            }
        }
        self
    }

    /// The error as part of a page.
    pub(crate) fn markup(&self) -> Html {
        let Self(problem) = self;
        // For a record that is no longer held, `current` has only its event's id, and no state.
        let current = problem.current.as_ref().filter(|current| current.event_id.is_none());
        // The API names the state and its steps as a program sends them. The page shows both in words.
        let is_wrong_state = current.is_some() && problem.code == Code::NO_SUCH_STEP.as_str();
        let detail = if is_wrong_state {
            "Nothing was changed, because the current state does not allow this action."
        } else {
            &problem.detail
        };

        html! {
            div.refused role="alert" {
                p {
                    (prose(detail))
                    @if !problem.code.is_empty() { " " code { (problem.code) } }
                }
                @if !problem.errors.is_empty() {
                    ul { @for error in &problem.errors { li { (prose(error)) } } }
                }
                @if let Some(permission) = &problem.permission {
                    p { "Missing permission: " code { (permission) } }
                }
                @if let Some(current) = current { (current_state(current)) }
                @if !problem.request_id.is_empty() {
                    p.fine { "Request id " code { (problem.request_id) } " " (runbooks::link(&problem.code)) }
                }
            }
        }
    }
}

/// The state that caused an action's rejection. An event's *generation* advances with each requeue,
/// and the outbox's *epoch* with each change of the system that publishes it.
fn current_state(current: &Current) -> Html {
    let event_version = current.delivery_generation.zip(current.row_version);
    html! {
        p {
            "Current state: "
            @if let Some(state) = &current.state { (badge(state)) " " }
            @if let Some((generation, version)) = event_version {
                "generation " (generation) ", version " (version)
            }
            @if let Some(until) = &current.in_flight_until { "in flight until " (timestamp(until)) }
            @if let Some(epoch) = current.epoch { "epoch " (epoch) }
        }
    }
}

// Formatting.

/// Renders a message in which backticks mark code. Each `countersign` command in it gets the flags
/// that point it at this deployment.
pub(crate) fn prose(text: &str) -> Html {
    let message = banner::target().message(text);
    html! {
        @for (index, part) in message.split('`').enumerate() {
            @let is_between_backticks = index % 2 == 1;
            @if is_between_backticks { (code_element(part)) } @else { (part) }
        }
    }
}

/// A formatted count and its noun, such as `2 events` or `1 event`. The singular drops the `s`.
pub(crate) fn quantity(count: &str, plural: &str) -> String {
    let singular = plural.strip_suffix('s').unwrap_or(plural);
    let noun = if count == "1" { singular } else { plural };
    format!("{count} {noun}")
}

/// A state in words. Its tooltip has the name that the CLI and the API use.
pub(crate) fn badge(state: &str) -> Html {
    html! { span.state data-state=(state) title=(state) { (label(state)) } }
}

/// Shows an RFC 3339 time in UTC, to the second. The script appends the reader's local time.
pub(crate) fn timestamp(at: &str) -> Html {
    let shown = at.get(.."YYYY-MM-DDThh:mm:ss".len()).unwrap_or(at).replace('T', " ");
    html! { time datetime=(at) { (shown) " UTC" } }
}

/// A box with the CLI command that does the same as a page or a form.
pub(crate) fn command(text: &str) -> Html {
    html! { div.command { span.fine { "CLI equivalent" } (bare_command(text)) } }
}

/// A CLI command without a caption, with the flags that point it at this deployment.
pub(crate) fn bare_command(text: &str) -> Html {
    code_element(&banner::target().command(text))
}

/// A `<code>` element. If the text has this server's URL, `data-server` marks it for the script to
/// correct, because the server may not know its public URL behind a proxy.
fn code_element(text: &str) -> Html {
    let server = banner::target().server.filter(|url| text.contains(url));
    html! { code data-server=[server] { (text) } }
}

/// The whole seconds from one RFC 3339 time to another: 0 if `to` is earlier, and `None` if either
/// is malformed.
pub(crate) fn seconds_between(from: &str, to: &str) -> Option<u64> {
    let parse = |text| OffsetDateTime::parse(text, &Rfc3339).ok();
    let elapsed = parse(to)? - parse(from)?;
    Some(u64::try_from(elapsed.whole_seconds()).unwrap_or(0))
}

/// Formats a duration as `8 s`, `58 min`, `3 h 12 min` or `2 d 1 h`.
pub(crate) fn duration(seconds: u64) -> String {
    let days = seconds / SECONDS_PER_DAY;
    let hours = seconds % SECONDS_PER_DAY / SECONDS_PER_HOUR;
    let minutes = seconds % SECONDS_PER_HOUR / SECONDS_PER_MINUTE;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min"),
        (0, ..) => format!("{hours} h {minutes} min"),
        _ => format!("{days} d {hours} h"),
    }
}

/// A number with thousands separators.
pub(crate) fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        let digits_left = digits.len() - index;
        if index > 0 && digits_left.is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A number from a query that stops counting at `limit`. It gets a `+` if it has reached the limit.
pub(crate) fn at_least(number: u64, limit: u64) -> String {
    let more = if number < limit { "" } else { "+" };
    format!("{}{more}", count(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_ages_and_numbers() {
        // Fractions are rounded down, so 9 seconds after midnight is an age of 8 seconds.
        let from = "2026-12-18T00:00:00.5Z";
        let ages = [
            ("2026-12-18T00:00:09Z", "8 s"),
            ("2026-12-18T00:59:00Z", "58 min"),
            ("2026-12-18T03:12:01Z", "3 h 12 min"),
            ("2026-12-20T01:00:01Z", "2 d 1 h"),
            // An earlier time gives an age of zero, and a malformed one gives none.
            ("2026-12-17T00:00:00Z", "0 s"),
            ("", ""),
        ];
        for (to, shown) in ages {
            assert_eq!(seconds_between(from, to).map(duration).unwrap_or_default(), shown);
        }
        assert_eq!([0, 999, 1_000, 1_234_567].map(count), ["0", "999", "1,000", "1,234,567"]);
        assert_eq!([999, 1_000].map(|number| at_least(number, 1_000)), ["999", "1,000+"]);
    }
}
