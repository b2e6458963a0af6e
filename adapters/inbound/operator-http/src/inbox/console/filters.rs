//! Filter links and pagination for the console's inbox page.
//!
//! The page lists held and retrying records separately. Its query string, [`Params`], has the
//! filters that both lists share and a cursor for each list.

use crate::console::context::Params;
use crate::console::page::{count, quantity};
use library_operator_api::records::RecordCounts;
use maud::{Html, html};

/// The query parameters that filter both lists, as the API and the CLI name them.
pub(crate) const RECORD_FILTER: [&str; 3] = ["subscription", "contract", "failure"];

/// One of the two lists.
pub(crate) struct List {
    /// The operator API route that returns its records.
    api_path: &'static str,
    /// The id of its heading.
    anchor: &'static str,
    /// The page's parameter for its cursor.
    cursor_parameter: &'static str,
    page_size: usize,
}

pub(crate) const HELD: List = List {
    api_path: "/inbox",
    anchor: "held",
    cursor_parameter: "cursor",
    page_size: crate::console::table::MAX_SELECTED,
};

pub(crate) const RETRYING: List = List {
    api_path: "/inbox/retries",
    anchor: "retrying",
    cursor_parameter: "retries",
    page_size: 10,
};

impl List {
    /// The API path of the current page.
    pub(crate) fn path(&self, params: &Params) -> String {
        let query = params.only(&RECORD_FILTER).with("cursor", params.get(self.cursor_parameter));
        format!("{}?limit={}&{}", self.api_path, self.page_size, query.query())
    }

    /// The console URL of this list, filtered by one subscription.
    pub(crate) fn of_subscription(&self, name: &str) -> String {
        self.url(&Params::default().with("subscription", Some(name)))
    }

    fn url(&self, params: &Params) -> String {
        format!("/console/inbox?{}#{}", params.query(), self.anchor)
    }

    /// The counts by subscription, contract and cause, each of which links to its records.
    pub(crate) fn counts(&self, params: &Params, counts: &RecordCounts) -> Html {
        let filter = params.only(&RECORD_FILTER);
        let labels = ["Subscription", "Contract", "Cause"];

        html! {
            @if counts.total > 0 {
                dl.facts.counts {
                    @for ((name, values), label) in counts.by_filter().into_iter().zip(labels) {
                        @if !values.is_empty() {
                            dt { (label) }
                            dd.links {
                                @for (value, records) in values {
                                    a href=(self.url(&filter.with(name, Some(value)))) {
                                        (value) " " span.count { (count(*records)) }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    /// The list's footer: how many records are shown, and links to the first and the next page.
    /// `next` is the next page's cursor.
    pub(crate) fn pagination(
        &self,
        params: &Params,
        shown: usize,
        total: u64,
        next: Option<&str>,
    ) -> Html {
        let page_url = |cursor: Option<&str>| self.url(&params.with(self.cursor_parameter, cursor));

        html! {
            nav.turn aria-label={ "Pages of " (self.anchor) " records" } {
                @if shown > 0 {
                    span.fine {
                        (shown) " of " (quantity(&count(total), "records")) " on this page"
                    }
                }
                @if params.get(self.cursor_parameter).is_some() {
                    a href=(page_url(None)) { "First page" }
                }
                @if next.is_some() {
                    a href=(page_url(next)) rel="next" { "Next page" }
                }
            }
        }
    }
}

/// The filters that are set, in words, such as "subscription **billing**". `None` if none is set.
pub(crate) fn chosen(params: &Params) -> Option<Html> {
    let filters: Vec<_> =
        RECORD_FILTER.iter().filter_map(|name| Some((name, params.get(name)?))).collect();
    if filters.is_empty() {
        return None;
    }

    Some(html! {
        @for (index, (name, value)) in filters.iter().enumerate() {
            @if index > 0 { ", " }
            (name) " " strong { (value) }
        }
    })
}
