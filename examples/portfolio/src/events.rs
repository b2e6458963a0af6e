//! The sample application's events, and their contracts: each event type's settings and JSON
//! Schema.

use countersign_append::Event;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, Event)]
#[event("portfolio.worklog.reserved", aggregate = "work-log")]
#[serde(rename_all = "camelCase")]
pub(crate) struct WorkLogReserved {
    pub(crate) work_log_id: String,
    pub(crate) title: String,
    pub(crate) minutes: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    tags: Option<Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize, Event)]
#[event("portfolio.worklog.completed", aggregate = "work-log")]
#[serde(rename_all = "camelCase")]
pub(crate) struct WorkLogCompleted {
    pub(crate) work_log_id: String,
    pub(crate) minutes_spent: i64,
    pub(crate) status: String,
    follow_up_needed: bool,
}

#[derive(Debug, Serialize, Deserialize, Event)]
#[event("portfolio.poster.published", aggregate = "poster")]
#[serde(rename_all = "camelCase")]
pub(crate) struct PosterPublished {
    pub(crate) poster_id: String,
    pub(crate) title: String,
    pub(crate) edition: i64,
    audience: String,
    author: Author,
    on_display_until: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct Author {
    name: String,
    team: String,
}

/// Embeds each contract as its file stem, its settings and its schema.
macro_rules! files {
    ($($stem:literal)*) => {
        [$((
            $stem,
            include_str!(concat!("../messaging/contracts/", $stem, ".toml")),
            include_str!(concat!("../messaging/contracts/", $stem, ".schema.json")),
        )),*]
    };
}

/// The events' contracts, from their embedded files.
pub fn contracts() -> Vec<contracts::Contract> {
    let files = files!("portfolio.worklog.reserved.v1" "portfolio.worklog.completed.v1" "portfolio.poster.published.v1");
    let read = |(stem, settings, schema): (_, _, &str)| {
        contracts::Contract::read(stem, settings, schema.to_owned())
    };
    files.map(|files| read(files).expect("the embedded contracts are valid")).into()
}

/// A subscription to all of the contracts.
pub fn subscription() -> contracts::Subscription {
    let no_size_limit = usize::MAX;
    let mut subscription = contracts::Subscription::new(no_size_limit);
    for contract in contracts() {
        subscription.add_contract(&contract);
    }
    subscription
}
