//! Decisions about events, each as its author saw it.

use super::bulk::Many;
use super::{BASE, Opened, Why, each, told};
use crate::cli::say;
use anyhow::Context as _;
use clap::Args;
use domain_core::trouble::Disposition;
use inbound_operator_http::Caller;
use inbound_operator_http::api::view::Story;
use inbound_operator_http::api::wire::{DispositionOrder, LegalHoldOrder};
use std::process::ExitCode;
use std::str::FromStr;

/// A decision about named events, or about all that fit.
#[derive(Debug, Args)]
pub(crate) struct Decisions {
    /// The events; ID@GENERATION.VERSION names what you saw, which is otherwise looked up
    #[arg(required_unless_present = "all", conflicts_with_all = ["Many", "Which"], value_name = "ID")]
    ids: Vec<Seen>,
    #[command(flatten)]
    many: Many,
    #[command(flatten)]
    why: Why,
    /// Only tell what would be decided about
    #[arg(long)]
    dry_run: bool,
}

impl Decisions {
    pub(super) async fn run(
        self,
        opened: &Opened,
        disposition: Disposition,
        json: bool,
    ) -> anyhow::Result<ExitCode> {
        let Self {
            ids,
            many,
            why,
            dry_run,
        } = self;
        if many.all {
            return many.decide(opened, disposition, &why, dry_run, json).await;
        }
        let what = What::Dispose(disposition, None);
        let named = Decision { ids, why, dry_run };
        named.run(&opened.caller, what, json).await
    }
}

/// A decision about named events.
#[derive(Debug, Args)]
pub(crate) struct Decision {
    /// The events; ID@GENERATION.VERSION names what you saw, which is otherwise looked up
    #[arg(required = true, value_name = "ID")]
    ids: Vec<Seen>,
    #[command(flatten)]
    why: Why,
    /// Only tell what would be decided about
    #[arg(long)]
    dry_run: bool,
}

/// What is decided about each event.
pub(super) enum What<'a> {
    Dispose(Disposition, Option<&'a str>),
    Keep(bool),
}

/// The path of one event, whatever its id holds.
pub(super) fn path(id: &str, below: &str) -> String {
    format!("{BASE}/outbox/{}{below}", super::segment(id))
}

impl Decision {
    pub(super) async fn run(
        self,
        caller: &Caller,
        what: What<'_>,
        json: bool,
    ) -> anyhow::Result<ExitCode> {
        let name = |seen: &Seen| seen.id.clone();
        let gives_up =
            matches!(what, What::Dispose(disposition, _) if disposition.is_destructive());
        each(gives_up, &self.why, &self.ids, name, async |seen, key| {
            self.decide(caller, seen, key, &what, json).await
        })
        .await
    }

    async fn decide(
        &self,
        caller: &Caller,
        seen: &Seen,
        key: &str,
        what: &What<'_>,
        json: bool,
    ) -> anyhow::Result<()> {
        let id = &seen.id;
        let story = async || caller.see::<Story>(&path(id, "")).await;
        if self.dry_run {
            let word = match what {
                What::Dispose(disposition, _) => disposition.as_str(),
                What::Keep(true) => "keep",
                What::Keep(false) => "release",
            };
            say(format_args!("{word}: {}", told::line_of(&story().await?)))?;
            return Ok(());
        }
        let done = match what {
            What::Dispose(disposition, compensating) => {
                let (delivery_generation, row_version) = match seen.version {
                    Some(version) => version,
                    None => {
                        let story = story().await?;
                        (story.delivery_generation, story.row_version)
                    }
                };
                let order = DispositionOrder {
                    disposition: disposition.to_string(),
                    delivery_generation,
                    row_version,
                    compensating_event_id: compensating.map(str::to_owned),
                    ..self.why.order()
                };
                let done = caller.act(&path(id, "/dispositions"), key, &order).await;
                done.with_context(|| {
                    format!("{id}@{delivery_generation}.{row_version} with --key {key}")
                })?
            }
            What::Keep(held) => {
                let order = LegalHoldOrder {
                    held: *held,
                    ..self.why.order()
                };
                let done = caller.act(&path(id, "/legal-hold"), key, &order).await;
                done.with_context(|| format!("{id} with --key {key}"))?
            }
        };
        match json {
            true => say(done)?,
            false => say(format_args!(
                "{id}: done; `countersign events show {id}` tells how it goes on"
            ))?,
        }
        Ok(())
    }
}

/// An event as its author saw it.
#[derive(Debug, Clone)]
struct Seen {
    id: String,
    /// Generation and row version.
    version: Option<(i64, i64)>,
}

impl FromStr for Seen {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some((id, version)) = text.split_once('@') else {
            return Ok(Self {
                id: text.to_owned(),
                version: None,
            });
        };
        let version = version.split_once('.').and_then(|(generation, version)| {
            Some((generation.parse().ok()?, version.parse().ok()?))
        });
        let version = Some(version.ok_or("not ID or ID@GENERATION.VERSION")?);
        Ok(Self {
            id: id.to_owned(),
            version,
        })
    }
}
