//! `countersign inbox list`: lists or counts the held and retrying records of consumers.

use super::render;
use crate::Exit;
use crate::operator::session::{Session, query_string};
use anyhow::ensure;
use clap::Args;
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Args)]
pub struct List {
    /// List records in backoff instead, which are retried automatically
    #[arg(long)]
    retrying: bool,
    /// Filter by subscription
    #[arg(long, value_name = "NAME")]
    subscription: Option<String>,
    /// Filter by contract name
    #[arg(long)]
    contract: Option<String>,
    /// Filter by cause: a failure class such as HANDLER_FAILED or, with --retrying, a status such
    /// as HTTP_500
    #[arg(long, value_name = "CAUSE")]
    failure: Option<String>,
    /// Print the number of matching records for each subscription, contract and cause instead
    #[arg(long)]
    counts: bool,
    /// Maximum number of records
    #[arg(long, value_name = "NUMBER", default_value_t = 1_000)]
    limit: usize,
}

impl List {
    pub(super) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let path = if self.retrying { "inbox/retries" } else { "inbox" };
        let mut filter = BTreeMap::from([
            ("subscription", self.subscription),
            ("contract", self.contract),
            ("failure", self.failure),
        ]);
        filter.retain(|_, value| value.is_some());

        // A server that sends no counts does not filter either, so a filtered list checks for
        // them too.
        if self.counts || !filter.is_empty() {
            let mut page: Value =
                session.get(&format!("{path}?limit=1&{}", query_string(&filter)?)).await?;
            let counts = page["counts"].take();
            ensure!(
                counts.is_object(),
                "the server's release cannot filter or count records; upgrade it"
            );

            if self.counts {
                session.print(&serde_json::from_value(counts)?, render::counts)?;
                return Ok(Exit::Done);
            }
        }

        if self.retrying {
            session.list(path, "records", &filter, self.limit, render::retrying_record).await
        } else {
            session.list(path, "records", &filter, self.limit, render::held_record).await
        }
    }
}
