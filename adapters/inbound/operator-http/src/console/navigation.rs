//! The navigation: a few sections, and the pages of the current one.

use maud::{Markup, html};

/// A page's label, and the first path segments after `/console` that belong to it.
/// The label links to the first.
type Tab = (&'static str, &'static [&'static str]);

const SECTIONS: &[(&str, &[Tab])] = &[
    ("Overview", &[("Overview", &[""])]),
    (
        "Events",
        &[
            ("Failed events", &["events", "select", "selected/events"]),
            ("History", &["history"]),
            ("Scheduled", &["scheduled"]),
            ("Aggregates", &["scopes"]),
            ("Bulk actions", &["bulk"]),
        ],
    ),
    (
        "Consumers",
        &[
            ("Subscriptions", &["inbox", "select-records", "selected/records"]),
            ("Replays", &["replays"]),
        ],
    ),
    ("Recovery", &[("Recovery", &["recovery", "verifications"])]),
    ("Deployment", &[("Deployment", &["deployment"])]),
    (
        "Admin",
        &[
            ("Controls", &["controls", "actions", "outbox"]),
            ("Erasures", &["erasures"]),
            ("Audit", &["audit"]),
        ],
    ),
    ("Runbooks", &[("Runbooks", &["runbooks"])]),
];

/// The links to the sections. `path` is the current page's.
pub(crate) fn sections(path: &str) -> Markup {
    html! { nav aria-label="Console" { @for (name, tabs) in SECTIONS {
        a href=(url(&tabs[0])) aria-current=[tabs.iter().any(|tab| contains(tab, path)).then_some("true")] { (name) }
    } } }
}

/// The links to the pages of the current section, if it has several.
pub(crate) fn pages(path: &str) -> Markup {
    let current = SECTIONS
        .iter()
        .find(|(_, tabs)| tabs.len() > 1 && tabs.iter().any(|tab| contains(tab, path)));
    html! { @if let Some((name, tabs)) = current { nav.pages aria-label={ (name) " pages" } { @for tab in *tabs {
        a href=(url(tab)) aria-current=[contains(tab, path).then_some("true")] { (tab.0) }
    } } } }
}

fn url((_, paths): &Tab) -> String {
    format!("/console/{}", paths[0]).trim_end_matches('/').to_owned()
}

fn contains((_, paths): &Tab, path: &str) -> bool {
    let path = path.trim_start_matches("/console").trim_start_matches('/');
    let mut rests = paths.iter().filter_map(|start| path.strip_prefix(start));
    rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
}
