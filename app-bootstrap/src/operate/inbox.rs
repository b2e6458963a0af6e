//! `countersign inbox`: records that consumers hold, and the decision about them.

use super::{BASE, Family, Opened, Why, each, show, told};
use crate::cli::{complain, say};
use crate::exit::Exit;
use clap::{Args, Subcommand};
use domain_core::inbox::Resume;
use inbound_operator_http::Caller;
use inbound_operator_http::api::inbox::{HeldLine, HeldRecords};
use inbound_operator_http::api::wire::HeldOrder;
use std::process::ExitCode;

#[derive(Debug, Subcommand)]
pub(crate) enum Inbox {
    /// List records that consumers hold, longest first
    List,
    /// Tell about one of them, and what can be done
    Show {
        /// The record, as `list` shows it
        record: String,
    },
    /// Try records again, then the later ones of their keys
    Retry(Decision),
    /// Give records up: later ones of their keys go on. Needs an --approval
    Skip(Decision),
}

#[derive(Debug, Args)]
pub(crate) struct Decision {
    /// The records, as `list` shows them; RECORD@VERSION names what you saw, which is otherwise looked up
    #[arg(required = true, value_name = "RECORD")]
    records: Vec<Seen>,
    #[command(flatten)]
    why: Why,
}

/// A record as its author saw it.
#[derive(Debug, Clone)]
struct Seen {
    record: String,
    version: Option<i64>,
}

impl From<&str> for Seen {
    fn from(text: &str) -> Self {
        let seen = text.rsplit_once('@');
        let seen = seen.and_then(|(record, version)| Some((record, version.parse().ok()?)));
        let (record, version) =
            seen.map_or((text, None), |(record, version)| (record, Some(version)));
        Self {
            record: record.to_owned(),
            version,
        }
    }
}

impl Family for Inbox {
    async fn run(self, opened: &Opened, json: bool) -> anyhow::Result<ExitCode> {
        let caller = &opened.caller;
        match self {
            Self::List => list(caller, json).await,
            Self::Show { record } => {
                show(caller, &path(&record), json, told::held_with_advice).await
            }
            Self::Retry(decision) => decision.run(caller, Resume::Retry, json).await,
            Self::Skip(decision) => decision.run(caller, Resume::Skip, json).await,
        }
    }
}

async fn list(caller: &Caller, json: bool) -> anyhow::Result<ExitCode> {
    let HeldRecords { records } = caller.see(&format!("{BASE}/inbox")).await?;
    for record in &records {
        super::tell(json, record, told::held)?;
    }
    if records.len() >= HeldRecords::MOST as usize {
        complain("there may be more: they are listed once these are decided about");
    }
    Ok(Exit::Done.into())
}

fn path(record: &str) -> String {
    format!("{BASE}/inbox/{record}")
}

impl Decision {
    async fn run(self, caller: &Caller, how: Resume, json: bool) -> anyhow::Result<ExitCode> {
        let name = |seen: &Seen| seen.record.to_string();
        each(
            how == Resume::Skip,
            &self.why,
            &self.records,
            name,
            async |seen, key| {
                let record = &seen.record;
                let row_version = match seen.version {
                    Some(version) => version,
                    None => caller.see::<HeldLine>(&path(record)).await?.row_version,
                };
                let order = HeldOrder {
                    disposition: how.as_str().to_owned(),
                    row_version,
                    ..self.why.order()
                };
                let path = format!("{}/dispositions", path(record));
                let done = caller.act(&path, key, &order).await.map_err(|error| {
                    let again = format!("{record}@{row_version} with --key {key}");
                    anyhow::Error::new(error).context(again)
                })?;
                match json {
                    true => say(done)?,
                    false if how == Resume::Retry => say(format_args!(
                        "{record}: released; it is listed until its consumer has applied it"
                    ))?,
                    false => say(format_args!("{record}: given up; its key goes on"))?,
                }
                Ok(())
            },
        )
        .await
    }
}
