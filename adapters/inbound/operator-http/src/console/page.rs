//! The page layout, error pages, and the formatting of times and numbers.

use super::context::{Context, url};
use super::words::label;
use super::{banner, confirmation, navigation, runbooks};
use crate::api::ApiError;
use application_core::operator::Principal;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use domain_core::severity::code;
use library_operator_api::wire::Problem;
use maud::{DOCTYPE, Markup, html};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// A page for the signed-in principal.
pub(crate) fn page(context: &Context, title: &str, body: &Markup) -> Response {
    shell(Some(&context.who), !context.forwarded, &context.path, title, body)
}

/// A runbook's page, which needs no sign-in.
pub(crate) fn layout(who: Option<&Principal>, title: &str, body: &Markup) -> Response {
    shell(who, true, "/console/runbooks", title, body)
}

fn shell(
    who: Option<&Principal>,
    can_sign_out: bool,
    path: &str,
    title: &str,
    body: &Markup,
) -> Response {
    let frame = frame(
        title,
        &html! {
            header {
                (banner::markup())
                a.brand href="/console" { img src="/console/icon.svg" alt="" width="28" height="28"; "Countersign" }
                @if who.is_some() {
                    form.search role="search" action="/console/search" {
                        input type="search" name="q" aria-label="Search by id" required maxlength="256" autocomplete="off"
                            placeholder="Aggregate id, event id, subscription or ticket";
                        button { "Search" }
                    }
                }
                @if let Some(who) = who {
                    form.who method="post" action="/console/sign-out" {
                        span title="Signed in" { (who.name) }
                        @if can_sign_out { button.quiet { "Sign out" } }
                    }
                } @else {
                    p.who { a href="/console" { "Sign in" } }
                }
                (navigation::sections(path))
            }
            (navigation::pages(path))
            (confirmation::markup())
            main #main { h1 { (title) } (body) }
            p #stale role="status" hidden { "This page may be out of date: the last refresh failed. Reload it to see why." }
        },
    );
    Html(frame.into_string()).into_response()
}

fn frame(title: &str, body: &Markup) -> Markup {
    html! {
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
    }
}

/// The sign-in page. It redirects to `to` afterwards.
pub(crate) fn sign_in(to: &str, problem: Option<&str>, sso: bool) -> Response {
    let token_form = html! {
        form.sheet method="post" action="/console/sign-in" {
            input type="hidden" name="to" value=(to);
            label for="token" { "Bearer token" }
            p #token-hint { "The token that API clients send as " code { "Authorization: Bearer" }
                ". Get one from your identity provider, as " code { "docs/guides/single-sign-on.md" }
                " describes. In development, " code { "countersign serve" } " prints one at startup." }
            input #token type="password" name="token" required autocomplete="off" aria-describedby="token-hint" autofocus[!sso];
            div.row { button { "Sign in" } }
        }
    };

    let frame = frame(
        "Sign in",
        &html! {
            main.narrow {
                p.brand { img src="/console/icon.svg" alt="" width="28" height="28"; "Countersign" }
                (banner::markup())
                h1 { "Sign in" }
                @if let Some(problem) = problem { p.refused role="alert" { (problem) } }
                @if sso {
                    p.subject { a.button href=(sso_url(to)) { "Continue with single sign-on" } }
                    details.filter { summary { "Use a token instead" } (token_form) }
                } @else { (token_form) }
                p.fine { "Cannot sign in? " (runbooks::link(code::NO_TOKEN)) }
            }
        },
    );
    (StatusCode::UNAUTHORIZED, Html(frame.into_string())).into_response()
}

/// The URL that begins single sign-on, and returns to `to`.
pub(crate) fn sso_url(to: &str) -> String {
    url("/console/sso", &[("to", to)])
}

/// A page that submits a token to the sign-in form. Without JavaScript it needs a click.
pub(crate) fn post_token(token: &str, to: &str) -> Response {
    let body = html! {
        main.narrow {
            h1 { "Signing in" }
            form.sheet method="post" action="/console/sign-in" data-auto-submit {
                input type="hidden" name="to" value=(to);
                input type="hidden" name="token" value=(token);
                div.row { button { "Continue" } }
            }
        }
    };
    Html(frame("Signing in", &body).into_string()).into_response()
}

/// A page that opens `to`, or reloads itself if that is empty. Unlike an HTTP redirect it starts a
/// new same-site navigation, to which the Content-Security-Policy's `form-action` does not apply.
pub(crate) fn redirect(to: &str) -> Response {
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head { title { "Countersign" } meta http-equiv="refresh" content={ "0" @if !to.is_empty() { "; url=" (to) } }; }
            body { a href=(to) { "Continue" } }
        }
    };
    Html(page.into_string()).into_response()
}

/// The page for an unknown URL.
pub(crate) async fn missing() -> ErrorPage {
    ErrorPage::new(
        404,
        "This page does not exist, or its action is no longer available. Check the URL.",
    )
}

/// An error, shown as its own page or within a form.
#[derive(Debug)]
pub(crate) struct ErrorPage(pub(crate) Box<Problem>);

impl From<ApiError> for ErrorPage {
    fn from(error: ApiError) -> Self {
        Self(error.problem)
    }
}

impl IntoResponse for ErrorPage {
    fn into_response(self) -> Response {
        let title = if self.0.status == 404 { "Not found" } else { "Request failed" };
        let frame = frame(
            title,
            &html! {
                main.narrow {
                    p.brand { img src="/console/icon.svg" alt="" width="28" height="28"; "Countersign" }
                    (banner::markup())
                    h1 { (title) }
                    (self.markup())
                    p { a href="/console" { "Back to the overview" } }
                    form method="post" action="/console/sign-out" { button.quiet { "Sign in as another user" } }
                }
            },
        );

        let status = StatusCode::from_u16(self.0.status).unwrap_or_default();
        (status, Html(frame.into_string())).into_response()
    }
}

impl ErrorPage {
    /// An error of the console itself, which has no API code.
    pub(crate) fn new(status: u16, detail: &str) -> Self {
        let detail = detail.to_owned();
        Self(Box::new(Problem { status, detail, ..Problem::default() }))
    }

    /// Replaces the JSON pointer at the start of each validation error with its field's label.
    /// `labels` has the fields' names and labels.
    #[must_use]
    pub(crate) fn labelled(mut self, labels: &[(&str, &str)]) -> Self {
        for message in &mut self.0.errors {
            let Some((pointer, text)) = message.split_once(": ") else {
                continue;
            };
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
    pub(crate) fn markup(&self) -> Markup {
        let problem = &self.0;
        html! {
            div.refused role="alert" {
                p { (prose(&problem.detail)) @if !problem.code.is_empty() { " " code { (problem.code) } } }
                @if !problem.errors.is_empty() { ul { @for error in &problem.errors { li { (prose(error)) } } } }
                @if let Some(permission) = &problem.permission { p { "Missing permission: " code { (permission) } } }
                @if let Some(current) = problem.current.as_ref().filter(|current| current.event_id.is_none()) {
                    p { "Current state: "
                        @if let Some(state) = &current.state { (badge(state)) " " }
                        @if let Some((generation, version)) = current.delivery_generation.zip(current.row_version) {
                            "generation " (generation) ", version " (version)
                        }
                        @if let Some(until) = &current.in_flight_until { "in flight until " (timestamp(until)) }
                        @if let Some(epoch) = current.epoch { "epoch " (epoch) }
                    }
                }
                @if !problem.request_id.is_empty() { p.fine { "Request id " code { (problem.request_id) } " " (runbooks::link(&problem.code)) } }
            }
        }
    }
}

/// A message in which backticks mark code.
pub(crate) fn prose(text: &str) -> Markup {
    html! { @for (index, part) in banner::target().message(text).split('`').enumerate() {
        @if index % 2 == 1 { (self::code(part)) } @else { (part) }
    } }
}

/// A formatted count and its noun, which is given in the plural.
pub(crate) fn quantity(count: &str, plural: &str) -> String {
    let noun = plural.strip_suffix('s').filter(|_| count == "1");
    format!("{count} {}", noun.unwrap_or(plural))
}

/// A state in words. Its tooltip has the name that the CLI and the API use.
pub(crate) fn badge(state: &str) -> Markup {
    html! { span.state data-state=(state) title=(state) { (label(state)) } }
}

/// A time in UTC. The script appends the reader's local time.
pub(crate) fn timestamp(at: &str) -> Markup {
    let shown = at.get(..19).unwrap_or(at).replace('T', " ");
    html! { time datetime=(at) { (shown) " UTC" } }
}

/// The equivalent CLI command.
pub(crate) fn command(text: &str) -> Markup {
    html! { div.command { span.fine { "CLI equivalent" } (bare_command(text)) } }
}

/// A command that acts on this deployment.
pub(crate) fn bare_command(text: &str) -> Markup {
    self::code(&banner::target().command(text))
}

/// Code in which the script corrects the server's URL.
fn code(text: &str) -> Markup {
    let server = banner::target().server.filter(|url| text.contains(url));
    html! { code data-server=[server] { (text) } }
}

/// The whole seconds from one RFC 3339 time to a later one.
pub(crate) fn seconds_between(from: &str, to: &str) -> Option<u64> {
    let parse = |text| OffsetDateTime::parse(text, &Rfc3339).ok();
    Some((parse(to)? - parse(from)?).whole_seconds().max(0).unsigned_abs())
}

/// Formats a duration as `8 s`, `58 min`, `3 h 12 min` or `2 d 1 h`.
pub(crate) fn duration(seconds: u64) -> String {
    let days = seconds / 86_400;
    let hours = seconds / 3_600 % 24;
    let minutes = seconds / 60 % 60;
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
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A count that stopped at `limit`, marked with `+` if it got there.
pub(crate) fn at_least(number: u64, limit: u64) -> String {
    let more = if number < limit { "" } else { "+" };
    format!("{}{more}", count(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_ages_and_numbers() {
        let from = "2026-12-18T00:00:00.5Z";
        let ages = [
            ("2026-12-18T00:00:09Z", "8 s"),
            ("2026-12-18T00:59:00Z", "58 min"),
            ("2026-12-18T03:12:01Z", "3 h 12 min"),
            ("2026-12-20T01:00:01Z", "2 d 1 h"),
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
