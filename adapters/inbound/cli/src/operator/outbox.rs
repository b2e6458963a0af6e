//! `countersign outbox`: status and controls for the whole outbox.

use super::action::{Justification, derive_key, with_retry_hint};
use super::render;
use super::session::Session;
use crate::Exit;
use clap::{Args, Subcommand};
use domain_core::hashing::PartitionKey;
use library_operator_api::CallError;
use library_operator_api::view::PauseLine;
use library_operator_api::wire::{EpochRequest, FreezeRequest, PauseRequest, RebindRequest};
use serde_json::Value;

#[derive(Debug, Subcommand)]
pub enum Outbox {
    /// Show the backlog, failed events, pauses and publisher, after the problems of
    /// `countersign status`
    Status,
    /// Pause delivery to one destination or all; appends continue.
    /// For one aggregate, use `aggregates pause`
    Pause(Pause),
    /// Remove a pause set by `outbox pause`
    Unpause(Pause),
    /// Read a topic and report delivered events that are missing or different; exits with 7 if
    /// there are any
    Verify(crate::history::verify::Verify),
    /// Reassign pending events to the topic's current partitions, after partitions were added
    #[command(visible_alias = "reassign")]
    Rebind {
        /// Destination whose topic has new partitions
        #[arg(long, value_name = "NAME")]
        destination: String,
        #[command(flatten)]
        why: Justification,
    },
    /// Reject all appends; delivery and transactions that append no event continue
    Freeze(Wait),
    /// Accept appends again after `outbox freeze`
    Unfreeze(Wait),
    /// Hand publishing over to another system, starting a new epoch; requires `outbox freeze` first
    ///
    /// The relay does not send events appended under an authority other than POLLING_V2, even after
    /// publishing returns to it.
    #[command(visible_alias = "switch-authority")]
    Epoch {
        /// Current epoch, from `outbox status`; the command is rejected if it has changed
        #[arg(long, value_name = "NUMBER")]
        expected: i64,
        /// New publisher: POLLING_V2 (the relay), LEGACY_POLLING or CDC
        authority: String,
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Debug, Args)]
pub struct Pause {
    #[command(flatten)]
    target: PauseTarget,
    #[command(flatten)]
    why: Justification,
}

/// Whether a command begins a pause or a freeze, or ends it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Switch {
    On,
    Off,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct PauseTarget {
    /// The whole outbox; independent of pauses on single destinations and aggregates
    #[arg(long)]
    all: bool,
    /// One destination
    #[arg(long, value_name = "NAME")]
    destination: Option<String>,
}

#[derive(Debug, Args)]
pub struct Wait {
    /// Maximum time to wait for open transactions that have appended events
    #[arg(long = "wait", value_name = "SECONDS", default_value_t = 10)]
    seconds: u32,
    #[command(flatten)]
    why: Justification,
}

impl Outbox {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::Status => status(session).await,
            Self::Pause(pause) => pause.run(session, Switch::On).await,
            Self::Unpause(pause) => pause.run(session, Switch::Off).await,
            Self::Verify(verify) => verify.run(session).await,
            Self::Rebind { destination, why } => rebind(session, &destination, &why).await,
            Self::Freeze(wait) => set_frozen(session, wait, Switch::On).await,
            Self::Unfreeze(wait) => set_frozen(session, wait, Switch::Off).await,
            Self::Epoch { expected, authority, wait } => {
                start_epoch(session, expected, authority, wait).await
            }
        }
    }
}

async fn status(session: &Session) -> anyhow::Result<Exit> {
    // `standing` is the API's route for the outbox's status.
    let mut status: Value = session.get("standing").await?;

    // The deployment's problems and notices replace the outbox's own findings, whose members they
    // all have.
    let deployment: Value = session.get("status").await?;
    let entries = |list: &str| deployment[list].as_array().into_iter().flatten();
    status["findings"] = entries("problems").chain(entries("notices")).cloned().collect();

    let typed = serde_json::from_value(status.clone())?;
    session.print(&status, |_| render::outbox_status(&typed))?;
    Ok(Exit::Done)
}

impl Pause {
    async fn run(self, session: &Session, pause: Switch) -> anyhow::Result<Exit> {
        let (kind, name) = match self.target.destination {
            Some(name) => ("DESTINATION", name),
            None => ("EVERYTHING", String::new()),
        };
        set_paused(session, kind, name, None, pause == Switch::On, &self.why).await
    }
}

/// Sets or removes a pause, which the API calls a *fence*. `kind` is `EVERYTHING`, `DESTINATION` or
/// `SCOPE`, which is one aggregate.
pub(crate) async fn set_paused(
    session: &Session,
    kind: &str,
    name: String,
    tenant: Option<String>,
    paused: bool,
    why: &Justification,
) -> anyhow::Result<Exit> {
    // For the message, a name that is not an ordering key is taken as an aggregate's name.
    let aggregate = PartitionKey::from_stored(&name).is_err().then(|| name.clone());
    let target = PauseLine { aggregate, tenant: tenant.clone(), ..PauseLine::new(kind, &name) };
    let message = if paused {
        format!("paused delivery for {target}; appends continue")
    } else {
        format!("removed the pause on {target}")
    };
    let request = PauseRequest { kind: kind.to_owned(), name, tenant, paused, ..why.request() };
    session.execute("fences", why, &request, message).await
}

/// Reassigns a destination's pending events to its topic's current partitions. Each request moves
/// one batch, so this repeats it until no events remain.
async fn rebind(session: &Session, destination: &str, why: &Justification) -> anyhow::Result<Exit> {
    let key = why.key();
    let request = RebindRequest { destination: destination.to_owned(), ..why.request() };

    for batch in 1.. {
        let batch_key = derive_key(&key, &batch.to_string());
        let outcome = match session.post("rebindings", &batch_key, &request).await {
            // The previous batch was full and moved the last event.
            Err(CallError::Refused(problem)) if batch > 1 && problem.code == "UNCHANGED" => break,
            result => with_retry_hint(result, None, &key)?,
        };

        session.print(&outcome, |outcome| {
            format!(
                "{destination}: reassigned {} pending events to the topic's current partitions",
                outcome["moved"]
            )
        })?;

        if outcome["more"] != true {
            break;
        }
    }
    Ok(Exit::Done)
}

async fn set_frozen(session: &Session, wait: Wait, freeze: Switch) -> anyhow::Result<Exit> {
    let frozen = freeze == Switch::On;
    let Wait { seconds, why } = wait;
    let request = FreezeRequest { frozen, wait_seconds: seconds, ..why.request() };
    let message = if frozen {
        "appends are rejected until `countersign outbox unfreeze`; committed events are still delivered"
    } else {
        "appends are accepted again"
    };
    // `admission` is the API's route for a freeze.
    session.execute("admission", &why, &request, message).await
}

/// Makes `authority` the publisher, if the current epoch is the `expected` one.
async fn start_epoch(
    session: &Session,
    expected: i64,
    authority: String,
    Wait { seconds, why }: Wait,
) -> anyhow::Result<Exit> {
    let mut message = format!(
        "{authority} is now the publisher; appends are rejected until `countersign outbox unfreeze`"
    );
    let is_relay = authority == "POLLING_V2";
    if !is_relay {
        message += "\nThe relay will not send new events; start the other publisher first. See runbooks/UNVERIFIED_EVENTS.md.";
    }
    let request = EpochRequest { expected, authority, wait_seconds: seconds, ..why.request() };
    session.execute("epoch", &why, &request, message).await
}
