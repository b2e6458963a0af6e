//! The runbooks, embedded at build time and rendered from Markdown.
//!
//! A *code*, such as `DOWN`, names a problem. One runbook can cover several codes, each in a
//! section headed `## CODE`. A code's page shows that runbook without the other codes' sections.
//!
//! Invariant: a runbook is static documentation with no data of this deployment. It is served
//! without sign-in, because some runbooks explain why signing in fails. The rendered HTML needs no
//! exception from the content security policy.

use domain_core::delivery::State as EventState;
use domain_core::inbox::TroubleClass;
use domain_core::severity::code;
use maud::{Html, html};
use pulldown_cmark::{Alignment, Event, HeadingLevel, Options, Parser, Tag, TagEnd};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The name and the Markdown of every file in `runbooks/`.
const SOURCES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/runbooks.rs"));
const INDEX: &str = "README";

static RUNBOOKS: LazyLock<BTreeMap<&str, Runbook>> = LazyLock::new(|| {
    let rendered = SOURCES.iter().map(|(name, text)| {
        let runbook = excerpt(name).map_or_else(|| render(text), |text| render(&text));
        (*name, runbook)
    });
    rendered.collect()
});

/// The runbook that covers a code, without the sections of its other codes.
fn excerpt(code: &str) -> Option<String> {
    let heading = format!("\n## {code}\n");
    let (_, runbook) = SOURCES.iter().find(|(_, text)| text.contains(&heading))?;
    let kept = runbook.split("\n## ").filter(|section| {
        let title = section.lines().next().unwrap_or_default();
        title == code || !is_code(title)
    });
    let text = kept.collect::<Vec<_>>().join("\n## ");
    // Append the code to the title, which is the first line.
    Some(text.replacen('\n', &format!(": {code}\n"), 1))
}

/// Whether a word is a code. Every code has a file of its name, which links to its section.
fn is_code(word: &str) -> bool {
    word != INDEX
        && word.starts_with(char::is_uppercase)
        && SOURCES.iter().any(|(name, _)| *name == word)
}

struct Runbook {
    title: String,
    html: String,
}

/// A runbook's title and content, or the index's.
/// `CODE.md` is accepted too, as the API's `runbook` field spells it.
pub(crate) fn find(name: Option<&str>) -> Option<(&'static str, Html)> {
    let name = name.map_or(INDEX, |name| name.trim_end_matches(".md"));
    // Held records show their failure class, and one runbook covers them all.
    let name = match TroubleClass::from_name(name) {
        Some(_) if !RUNBOOKS.contains_key(name) => code::RECORDS_HELD,
        _ => name,
    };
    let runbook: &'static Runbook = RUNBOOKS.get(name)?;
    let body = html! { article.runbook { (Html::from_already_escaped(runbook.html.clone())) } };
    Some((runbook.title.as_str(), body))
}

/// A link to the runbook for a code, or nothing if it has none.
pub(crate) fn link(code: &str) -> Html {
    html! { @if let Some(url) = url(code) { a.to-runbook href=(url) { "Runbook: " (code) } } }
}

/// A link to the runbook for an event that needs an operator.
/// `failure` starts with the failure class.
pub(crate) fn link_for_event(state: &str, failure: Option<&str>) -> Html {
    match EventState::from_name(state) {
        Some(EventState::LegacyRecordedUnverified) => link(code::UNVERIFIED_EVENTS),
        Some(EventState::Exhausted | EventState::Hold) => link_for_failure(failure),
        _ => html! {},
    }
}

/// A link to the runbook of a failure's class, or else to the general one for failed events.
pub(crate) fn link_for_failure(failure: Option<&str>) -> Html {
    let class = failure.and_then(|failure| failure.split(':').next());
    link(class.filter(|class| url(class).is_some()).unwrap_or(code::TROUBLE))
}

fn url(name: &str) -> Option<String> {
    match name {
        INDEX => Some("/console/runbooks".to_owned()),
        _ => SOURCES
            .iter()
            .any(|(known, _)| *known == name)
            .then(|| format!("/console/runbooks/{name}")),
    }
}

/// Takes the first top-level heading as the title, and converts the rest to HTML. Headings get
/// anchors, links lead to console pages, and raw HTML is escaped.
fn render(markdown: &str) -> Runbook {
    let mut events = Parser::new_ext(markdown, Options::ENABLE_TABLES);
    let mut title = String::new();
    let mut output = Vec::new();

    // The target of the current link, if the console cannot serve it.
    let mut unserved = None;
    while let Some(event) = events.next() {
        match event {
            Event::Start(Tag::Heading { level, .. }) => {
                let end = Event::End(TagEnd::Heading(level));
                let text: String =
                    events.by_ref().take_while(|event| *event != end).filter_map(text_of).collect();
                if level == HeadingLevel::H1 && title.is_empty() {
                    title = text;
                } else {
                    let id = Some(anchor(&text).into());
                    let start = Tag::Heading { level, id, classes: Vec::new(), attrs: Vec::new() };
                    output.extend([Event::Start(start), Event::Text(text.into()), end]);
                }
            }
            Event::Start(Tag::Link { dest_url, .. }) => match resolve(&dest_url) {
                Some(url) => {
                    let url = html! { (url) }.into_string();
                    output.push(Event::InlineHtml(format!("<a href=\"{url}\">").into()));
                }
                None => unserved = Some(dest_url),
            },
            Event::End(TagEnd::Link) => {
                // A file that the console does not serve is named after the link's text instead.
                let end = unserved.take().map_or_else(
                    || "</a>".to_owned(),
                    |path| {
                        html! { " (" code { (path.trim_start_matches("../")) } ")" }.into_string()
                    },
                );
                output.push(Event::InlineHtml(end.into()));
            }
            // Column alignment is rendered as inline styles, which the policy blocks.
            Event::Start(Tag::Table(columns)) => {
                output.push(Event::Start(Tag::Table(vec![Alignment::None; columns.len()])));
            }
            // Images are not embedded, so only their alternative text remains.
            Event::Start(Tag::Image { .. }) | Event::End(TagEnd::Image) => {}
            Event::Html(text) | Event::InlineHtml(text) => output.push(Event::Text(text)),
            other => output.push(other),
        }
    }

    let mut html = String::new();
    pulldown_cmark::html::push_html(&mut html, output.into_iter());
    Runbook { title, html }
}

/// The URL of a Markdown link's target, unless it is a repository file that the console does not
/// serve.
fn resolve(target: &str) -> Option<String> {
    if target.starts_with("https://") {
        return Some(target.to_owned());
    }

    let section = target.split_once('#').map(|(_, id)| id.to_uppercase());
    if let Some(code) = section.filter(|section| is_code(section)) {
        return url(&code);
    }
    if target.starts_with('#') {
        return Some(target.to_owned());
    }

    let (name, fragment) = target.split_once(".md")?;
    Some(url(name.trim_start_matches("./"))? + fragment)
}

fn text_of(event: Event<'_>) -> Option<String> {
    match event {
        Event::Text(text) | Event::Code(text) => Some(text.into_string()),
        _ => None,
    }
}

/// A heading's anchor, as GitHub derives it, so that the same links work in the repository and
/// here.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_runbooks_and_prints_the_path_of_other_files() {
        let runbook = render(
            "# `DOWN`\n\n## Verify recovery\n\n[a](TROUBLE.md#act) [b](README.md) [c](../docs/guides/kafka.md#logins) \
             [d](https://example.org/?a&b) [e](javascript:x)",
        );
        assert_eq!(runbook.title, "DOWN");
        assert_eq!(
            runbook.html,
            "<h2 id=\"verify-recovery\">Verify recovery</h2>\n<p><a href=\"/console/runbooks/TROUBLE#act\">a</a> \
             <a href=\"/console/runbooks\">b</a> c (<code>docs/guides/kafka.md#logins</code>) \
             <a href=\"https://example.org/?a&amp;b\">d</a> e (<code>javascript:x</code>)</p>\n"
        );
    }

    #[test]
    fn shows_a_code_with_the_shared_steps_and_without_other_codes() {
        // One runbook covers both DOWN and TASK_FAILED.
        let (title, html) = find(Some("DOWN.md")).unwrap();
        assert_eq!(title, "The relay is down or stuck: DOWN");
        let html = html.into_string();
        for kept in ["diagnose", "down", "verify-recovery"] {
            assert!(html.contains(&format!("id=\"{kept}\"")), "{html}");
        }
        assert!(!html.contains("id=\"task_failed\""), "{html}");
        assert!(html.contains("\"/console/runbooks/TASK_FAILED\""), "{html}");
    }

    #[test]
    fn renders_nothing_that_the_content_security_policy_blocks() {
        let html = render(
            "<script>x</script>\n\n![alt](https://example.org/a.png) <b>\n\n| a |\n|--:|\n| 1 |",
        )
        .html;
        for blocked in ["<script", "<img", "<b>", "style="] {
            assert!(!html.contains(blocked), "{html}");
        }
        assert!(html.contains("<td>1</td>") && html.contains("alt"), "{html}");
    }

    #[test]
    fn falls_back_to_the_general_runbook_for_failed_events() {
        for (state, failure, runbook) in [
            ("EXHAUSTED", Some("TOO_OLD: waited"), "TOO_OLD"),
            ("EXHAUSTED", Some("NEW_CLASS: unknown"), "TROUBLE"),
            ("HOLD", None, "TROUBLE"),
            ("LEGACY_RECORDED_UNVERIFIED", None, "UNVERIFIED_EVENTS"),
        ] {
            let link = link_for_event(state, failure).into_string();
            assert!(link.contains(&format!("/console/runbooks/{runbook}\"")), "{link}");
        }
        assert_eq!(link_for_event("SKIPPED", Some("TOO_OLD: waited")).into_string(), "");
    }
}
