//! `countersign bulk`, and the preview, confirmation and progress of every bulk action.
//!
//! Invariant: a bulk action starts only after its preview exists, and the command that starts it
//! waits for it.

use super::action::{
    Justification, after_acceptance, ask_to_continue, derive_key, review, suggest_approval,
    with_retry_hint,
};
use super::render;
use super::session::{Session, segment};
use super::suggestion;
use crate::history::republish;
use crate::output::{is_closed as is_stdout_closed, print_unescaped};
use crate::{Exit, print_stderr};
use anyhow::Context as _;
use application_core::jobs::{BULK_STEP_EVENTS, BULK_STEP_PAUSE};
use clap::{Args, Subcommand};
use domain_core::bulk::{BulkState, BulkStep};
use library_operator_api::CallError;
use library_operator_api::bulk::BulkProgress;
use library_operator_api::export::{Export, ExportRequest};
use library_operator_api::wire::StepRequest;
use serde::Serialize;
use serde_json::Value;
use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub enum Bulk {
    /// List recent bulk actions, newest first
    List,
    /// Show a bulk action's state and progress
    Show {
        /// Bulk action ID
        id: String,
    },
    /// Wait for a running bulk action to finish or pause; without --server, this command also
    /// executes it
    Follow {
        /// Bulk action ID
        id: String,
    },
    /// Print the selected events with their payloads as JSON lines, before you skip them.
    /// Audited; needs outbox:payload
    Export(Step),
    /// Approve a bulk skip, compensation or accept, or a republish past the requeue horizon; a
    /// different operator must then start it
    Approve(Step),
    /// Start a previewed bulk action and wait for it
    #[command(visible_alias = "start")]
    Apply(Step),
    /// Pause a running bulk action
    Pause(Step),
    /// Resume a bulk action after a pause or its --canary, and wait for it
    Resume(Step),
    /// Cancel a bulk action; changes already applied are not undone
    Cancel(Step),
}

#[derive(Debug, Args)]
pub struct Step {
    /// Bulk action ID
    id: String,
    #[command(flatten)]
    why: Justification,
}

impl Bulk {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let (Step { id, why }, step) = match self {
            Self::List => {
                return session.list("bulk", "selections", &(), usize::MAX, render::bulk).await;
            }
            Self::Show { id } => return session.show(&path(&id), render::bulk).await,
            Self::Follow { id } => return follow(session, &id).await,
            Self::Export(Step { id, why }) => return export(session, &id, &why).await,
            Self::Approve(step) => (step, BulkStep::Approve),
            Self::Apply(step) => (step, BulkStep::Apply),
            Self::Pause(step) => (step, BulkStep::Pause),
            Self::Resume(step) => (step, BulkStep::Resume),
            Self::Cancel(step) => (step, BulkStep::Cancel),
        };

        // An action that needs two operators is shown to each of them for confirmation.
        if matches!(step, BulkStep::Approve | BulkStep::Apply)
            && let Ok(bulk) = session.get::<BulkProgress>(&path(&id)).await
            && bulk.needs_approval()
            && bulk.state == BulkState::Previewed.as_str()
            && !review(session, &render::bulk(&bulk))?
        {
            return Ok(Exit::Rejected);
        }

        let key = why.key();
        with_retry_hint(post_step(session, &id, step, &why, &key).await, None, &key)?;

        let status = match step {
            BulkStep::Apply | BulkStep::Resume => follow(session, &id).await,
            _ => show_when_stopped(session, &id).await,
        };
        Ok(after_acceptance(status, "bulk follow", &id))
    }
}

/// Creates a bulk action by posting `request`, shows its preview, asks for confirmation, starts it
/// and waits for it. It stops at the preview with `dry_run`, or if a second operator must approve.
/// `no_input` skips the confirmation.
pub(crate) async fn create_and_apply(
    session: &Session,
    create_path: &str,
    request: &impl Serialize,
    why: &Justification,
    dry_run: bool,
    no_input: bool,
) -> anyhow::Result<Exit> {
    // The request's idempotency key becomes the bulk action's ID.
    let id = why.key();
    create(session, create_path, &id, request).await?;
    let bulk: BulkProgress = session.get(&path(&id)).await?;

    // An earlier run with the same key may have started it already.
    if bulk.state == BulkState::Previewed.as_str() {
        let apply = suggestion::action_on("bulk apply", &id);
        let needs_approval = bulk.needs_approval() && bulk.approver.is_none();
        if dry_run || needs_approval {
            session.print(&bulk, render::bulk)?;
            print_stderr(if needs_approval {
                format!(
                    "nothing was changed yet. One operator must approve the bulk action:\n  {}\n\
                     A different one then starts it:\n  {apply}",
                    suggestion::action_on("bulk approve", &id)
                )
            } else {
                format!("preview only; nothing was changed. To start it, run: {apply}")
            });
            return Ok(if dry_run { Exit::Done } else { Exit::Rejected });
        }

        for warning in bulk.warnings() {
            print_stderr(format_args!("warning: {warning}"));
        }

        if !no_input && !confirm(&render::bulk_summary(&bulk))? {
            session.print(&bulk, render::bulk)?;
            print_stderr(format_args!(
                "not confirmed; nothing was changed. To start this preview, run: {apply}\nIn scripts, --no-input skips the prompt."
            ));
            return Ok(Exit::Rejected);
        }

        let key = derive_key(&id, "apply");
        let started = post_step(session, &id, BulkStep::Apply, why, &key).await;
        // A retry needs the command's key; the derived one would create a second bulk action.
        with_retry_hint(started, None, &id)?;
    } else if dry_run {
        session.print(&bulk, render::bulk)?;
        return Ok(Exit::Done);
    }

    let status = follow(session, &id).await;
    Ok(after_acceptance(status, "bulk follow", &id))
}

/// Creates a bulk action as a preview. If nothing matches, the error says what to check; a
/// republish keeps the server's explanation.
async fn create(
    session: &Session,
    create_path: &str,
    id: &str,
    request: &impl Serialize,
) -> anyhow::Result<()> {
    let mut created = session.post(create_path, id, request).await;
    if let Err(CallError::Refused(problem)) = &mut created
        && problem.code == "NOT_FOUND"
        && create_path != republish::PATH
    {
        problem.detail = "Nothing that needs this action matches the filters, \
                          so nothing was changed. Records already queued for retry do not match. \
                          Check the filters with the `list` command."
            .to_owned();
    }
    with_retry_hint(created, None, id)?;
    Ok(())
}

/// Prints the selected events as JSON lines, page by page.
async fn export(session: &Session, id: &str, why: &Justification) -> anyhow::Result<Exit> {
    let path = path(id) + "/export";
    let key = why.key();

    let mut request = why.request::<ExportRequest>();
    let mut exported = 0;
    loop {
        let page = session.post(&path, &key, &request).await;
        let page: Export = serde_json::from_value(match exported {
            0 => page?,
            _ => page.context("the export is incomplete; repeat it before you skip the events")?,
        })?;
        for event in &page.events {
            print_unescaped(serde_json::to_string(event)?)?;
            exported += 1;
        }
        anyhow::ensure!(
            !is_stdout_closed(),
            "the export is incomplete, because its output was closed"
        );

        request.cursor = page.next_cursor;
        if request.cursor.is_none() {
            print_stderr(format_args!("exported {}", render::plural(exported, "event")));
            return Ok(Exit::Done);
        }
    }
}

/// Prompts on the terminal. Without one, the answer is no.
fn confirm(summary: &str) -> io::Result<bool> {
    if !io::stdin().is_terminal() {
        return Ok(false);
    }
    writeln!(io::stderr(), "This will {summary}.")?;
    ask_to_continue()
}

/// Requests a step under the idempotency `key`, and explains a rejection for lack of approval.
async fn post_step(
    session: &Session,
    id: &str,
    step: BulkStep,
    why: &Justification,
    key: &str,
) -> Result<Value, CallError> {
    let request = StepRequest { step: step.to_string(), ..why.request() };
    let result = session.post(&(path(id) + "/steps"), key, &request).await;
    suggest_approval(session, &result, &path(id), ("bulk", id)).await;
    result
}

fn path(id: &str) -> String {
    format!("bulk/{}", segment(id))
}

/// Prints the bulk action, after waiting for any aggregates that it still has to finish.
async fn show_when_stopped(session: &Session, id: &str) -> anyhow::Result<Exit> {
    if is_finishing(&session.get(&path(id)).await?) {
        wait(session, id).await?;
    }
    session.show(&path(id), render::bulk).await
}

/// Whether a *republish*, which sends delivered events again, has sent only some events of an
/// aggregate (the entity that they are about). It sends the rest even if it is paused or cancelled.
fn is_finishing(bulk: &BulkProgress) -> bool {
    let republish = bulk.republish.as_ref();
    republish.is_some_and(|republish| republish.open_aggregates > 0)
}

/// Whether the bulk action makes no more progress without an operator.
fn has_stopped(bulk: &BulkProgress) -> bool {
    let is_blocked =
        bulk.republish.as_ref().is_some_and(|republish| republish.blocked_by.is_some());
    let is_active = bulk.state == BulkState::Running.as_str() || is_finishing(bulk);
    is_blocked || !is_active
}

/// Waits for the bulk action and prints it. The exit code tells whether it was applied to all, none
/// or some of its targets.
async fn follow(session: &Session, id: &str) -> anyhow::Result<Exit> {
    let bulk = wait(session, id).await?;
    session.print(&bulk, render::bulk)?;
    let not_applied = bulk.matched - bulk.applied;
    Ok(match (bulk.applied, not_applied) {
        (_, 0) => Exit::Done,
        (0, _) => Exit::Rejected,
        _ => Exit::PartlyApplied,
    })
}

/// Waits until the bulk action stops running, and shows its progress on a terminal.
async fn wait(session: &Session, id: &str) -> anyhow::Result<BulkProgress> {
    let terminal = io::stderr().is_terminal();
    let bulk = loop {
        let bulk: BulkProgress = session.get(&path(id)).await?;
        if terminal {
            let processed = bulk.applied + bulk.conflicted + bulk.failed;
            let _ = write!(io::stderr(), "\rprocessed {processed} of {}", bulk.matched);
        }

        if has_stopped(&bulk) {
            break bulk;
        }

        // Without `--server` the session has the store, and this process does the work itself.
        let advanced = match &session.store {
            Some(store) => store.advance(BULK_STEP_EVENTS).await?,
            None => 0,
        };
        let pause = match advanced {
            0 => POLL_INTERVAL,
            _ => BULK_STEP_PAUSE,
        };
        session.timer.sleep(pause).await;
    };

    if terminal {
        let _ = writeln!(io::stderr());
    }
    Ok(bulk)
}
