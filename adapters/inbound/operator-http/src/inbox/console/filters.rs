//! The filters of the held and the retrying records.
//! Both lists are on one page, and each has its own cursor.

use crate::console::context::Params;
use crate::console::page::{count, quantity};
use library_operator_api::records::RecordCounts;
use maud::{Markup, html};

/// The filters, as the API and the CLI name them.
pub(crate) const RECORD_FILTER: [&str; 3] = ["subscription", "contract", "failure"];

/// One of the two lists.
pub(crate) struct List {
    api: &'static str,
    /// The id of its heading.
    anchor: &'static str,
    /// The page's parameter for its cursor.
    cursor: &'static str,
    rows: usize,
}

pub(crate) const HELD: List = List {
    api: "/inbox",
    anchor: "held",
    cursor: "cursor",
    rows: crate::console::table::MAX_SELECTED,
};
pub(crate) const RETRYING: List =
    List { api: "/inbox/retries", anchor: "retrying", cursor: "retries", rows: 10 };

impl List {
    /// The API path of the current page.
    pub(crate) fn path(&self, params: &Params) -> String {
        let query = params.only(&RECORD_FILTER).with("cursor", params.get(self.cursor));
        format!("{}?limit={}&{}", self.api, self.rows, query.query())
    }

    pub(crate) fn of_subscription(&self, name: &str) -> String {
        self.url(&Params::default().with("subscription", Some(name)))
    }

    fn url(&self, params: &Params) -> String {
        format!("/console/inbox?{}#{}", params.query(), self.anchor)
    }

    /// The counts by subscription, contract and cause, each of which links to its records.
    pub(crate) fn counts(&self, params: &Params, counts: &RecordCounts) -> Markup {
        let filter = params.only(&RECORD_FILTER);
        let labels = ["Subscription", "Contract", "Cause"];
        html! { @if counts.total > 0 { dl.facts.counts {
            @for ((name, values), label) in counts.by_filter().into_iter().zip(labels) { @if !values.is_empty() {
                dt { (label) }
                dd.links { @for (value, records) in values {
                    a href=(self.url(&filter.with(name, Some(value)))) { (value) " " span.count { (count(*records)) } }
                } }
            } }
        } } }
    }

    pub(crate) fn pagination(
        &self,
        params: &Params,
        shown: usize,
        total: u64,
        next: Option<&str>,
    ) -> Markup {
        html! { nav.turn aria-label={ "Pages of " (self.anchor) " records" } {
            @if shown > 0 { span.fine { (shown) " of " (quantity(&count(total), "records")) " on this page" } }
            @if params.get(self.cursor).is_some() { a href=(self.url(&params.with(self.cursor, None))) { "First page" } }
            @if next.is_some() { a href=(self.url(&params.with(self.cursor, next))) rel="next" { "Next page" } }
        } }
    }
}

/// The filters that are set, in words.
pub(crate) fn chosen(params: &Params) -> Option<Markup> {
    let set =
        Vec::from_iter(RECORD_FILTER.iter().filter_map(|name| Some((name, params.get(name)?))));
    (!set.is_empty()).then(|| html! {
        @for (index, (name, value)) in set.iter().enumerate() { @if index > 0 { ", " } (name) " " strong { (value) } }
    })
}
