//! The console's navigation: a row of sections, and a row with the pages of the current section.

use maud::{Html, html};

struct Section {
    name: &'static str,
    /// The section's link leads to the first.
    tabs: &'static [Tab],
}

/// A link to a page.
struct Tab {
    label: &'static str,
    /// The paths after `/console/` under which the tab is current. It links to the first.
    paths: &'static [&'static str],
}

const SECTIONS: &[Section] = &[
    Section { name: "Overview", tabs: &[Tab { label: "Overview", paths: &[""] }] },
    Section {
        name: "Events",
        tabs: &[
            Tab { label: "Failed events", paths: &["events", "select", "selected/events"] },
            Tab { label: "History", paths: &["history"] },
            Tab { label: "Scheduled", paths: &["scheduled"] },
            Tab { label: "Aggregates", paths: &["scopes"] },
            Tab { label: "Bulk actions", paths: &["bulk"] },
        ],
    },
    Section {
        name: "Consumers",
        tabs: &[
            Tab { label: "Subscriptions", paths: &["inbox", "select-records", "selected/records"] },
            Tab { label: "Replays", paths: &["replays"] },
        ],
    },
    Section {
        name: "Recovery",
        tabs: &[Tab { label: "Recovery", paths: &["recovery", "verifications"] }],
    },
    Section { name: "Deployment", tabs: &[Tab { label: "Deployment", paths: &["deployment"] }] },
    Section {
        name: "Admin",
        tabs: &[
            Tab { label: "Controls", paths: &["controls", "actions", "outbox"] },
            Tab { label: "Erasures", paths: &["erasures"] },
            Tab { label: "Audit", paths: &["audit"] },
        ],
    },
    Section { name: "Runbooks", tabs: &[Tab { label: "Runbooks", paths: &["runbooks"] }] },
];

/// The links to the sections. `path` is the current page's.
pub(crate) fn sections(path: &str) -> Html {
    html! {
        nav aria-label="Console" {
            @for section in SECTIONS {
                a href=(section.tabs[0].url()) aria-current=[section.contains(path).then_some("true")] { (section.name) }
            }
        }
    }
}

/// The links to the pages of the current section, if it has several.
pub(crate) fn pages(path: &str) -> Html {
    let current = SECTIONS.iter().find(|section| section.tabs.len() > 1 && section.contains(path));
    html! {
        @if let Some(section) = current {
            nav.pages aria-label={ (section.name) " pages" } {
                @for tab in section.tabs {
                    a href=(tab.url()) aria-current=[tab.contains(path).then_some("true")] { (tab.label) }
                }
            }
        }
    }
}

impl Section {
    fn contains(&self, path: &str) -> bool {
        self.tabs.iter().any(|tab| tab.contains(path))
    }
}

impl Tab {
    fn url(&self) -> String {
        format!("/console/{}", self.paths[0]).trim_end_matches('/').to_owned()
    }

    /// Whether `path` is one of the tab's paths, or lies below one.
    fn contains(&self, path: &str) -> bool {
        let path = path.trim_start_matches("/console").trim_start_matches('/');
        let mut rests = self.paths.iter().filter_map(|start| path.strip_prefix(start));
        rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}
