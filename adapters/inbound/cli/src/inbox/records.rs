//! `countersign inbox`: records that consumers could not apply, which are held or in backoff.

use super::render;
use crate::Exit;
use crate::operator::action::{Justification, apply_to_each, with_retry_hint};
use crate::operator::bulk;
use crate::operator::session::{Session, segment};
use application_core::operator::actions::{ActionKind, retry_warning};
use application_core::operator::ports::HeldRecord;
use clap::{Args, Subcommand};
use domain_core::inbox::Resume;
use library_operator_api::CallError;
use library_operator_api::attempts::{FailedAttempts, RetryLine, RetryList};
use library_operator_api::bulk_records::RecordFilter;
use library_operator_api::inbox::HeldLine;
use library_operator_api::wire::{ReasonRequest, RecordActionRequest, RecordSelectionRequest};

#[derive(Debug, Subcommand)]
pub enum Inbox {
    /// List held records, oldest first; each blocks its key until it is retried or skipped
    List(super::list::List),
    /// Show a stored record's failed attempts with a webhook's responses or a worker's errors. Audited; needs outbox:payload
    Attempts {
        /// Record ID from `inbox list` (CONSUMER:TOPIC:PARTITION:OFFSET)
        record: String,
        #[command(flatten)]
        why: Justification,
    },
    /// Show why a record is held or retrying, and the next steps
    Show {
        /// Record ID from `inbox list` (CONSUMER:TOPIC:PARTITION:OFFSET)
        record: String,
    },
    /// Retry held records or records in backoff, followed by the later records of their keys
    #[command(visible_alias = "requeue")]
    Retry(RecordAction),
    /// Discard a held or retrying record, so that the later records of its key are applied.
    /// Needs approval
    Skip(RecordAction),
}

#[derive(Debug, Args)]
pub struct RecordAction {
    /// Record IDs from `inbox list`.
    /// With RECORD@VERSION, the action is rejected if the record has changed since that version
    #[arg(required_unless_present = "all", conflicts_with = "Selection", value_name = "RECORD")]
    records: Vec<RecordRef>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    why: Justification,
}

#[derive(Debug, Args)]
struct Selection {
    /// Run a bulk action on every held record that matches the filters, after a preview. For
    /// records in backoff, use `subscriptions retry`
    #[arg(long)]
    all: bool,
    /// Filter by subscription
    #[arg(long, value_name = "NAME")]
    subscription: Option<String>,
    /// Filter by topic
    #[arg(long)]
    topic: Option<String>,
    /// Filter by failure class, such as HANDLER_FAILED
    #[arg(long, value_name = "CLASS")]
    failure: Option<String>,
    /// Filter by contract name
    #[arg(long)]
    contract: Option<String>,
    /// Filter by tenant
    #[arg(long)]
    tenant: Option<String>,
    /// Only records stored before this time, such as 2026-01-31T03:00:00Z
    #[arg(long, value_name = "TIME")]
    before: Option<String>,
    /// With --all: pause after this many records, until `bulk resume`; 0 never pauses
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    canary: u32,
    /// With --all: maximum records per second; 0 is unlimited
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    rate: u32,
    /// With --all: only show the preview
    #[arg(long)]
    dry_run: bool,
    /// With --all: do not ask for confirmation
    #[arg(long)]
    no_input: bool,
}

/// `RECORD` or `RECORD@VERSION`.
#[derive(Debug, Clone)]
struct RecordRef {
    id: String,
    /// The expected row version. If absent, the current one is fetched.
    version: Option<i64>,
}

impl Inbox {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        match self {
            Self::List(list) => list.run(session).await,
            Self::Attempts { record, why } => print_attempts(session, &record, &why).await,
            Self::Show { record } => match find_in_backoff(session, &record).await? {
                Some(retry) => session.print(&retry, render::retrying_details).map(|()| Exit::Done),
                None => session.show(&path(&record), render::held_details).await,
            },
            Self::Retry(action) => action.run(session, Resume::Retry).await,
            Self::Skip(action) => action.run(session, Resume::Skip).await,
        }
    }
}

impl RecordAction {
    async fn run(self, session: &Session, action: Resume) -> anyhow::Result<Exit> {
        if self.selection.all {
            return self.selection.run(session, action, &self.why).await;
        }

        let is_destructive = action == Resume::Skip;
        apply_to_each(
            is_destructive,
            &self.why,
            &self.records,
            |record| &record.id,
            async |record, key| self.apply(session, record, key, action).await,
        )
        .await
    }

    /// Retries a record in backoff at once. That is an action on its subscription, with the record
    /// as an option. `key` is the request's idempotency key.
    async fn end_backoff(
        &self,
        session: &Session,
        record: &HeldRecord,
        key: &str,
    ) -> anyhow::Result<()> {
        let id = record.to_string();
        let mut request = serde_json::to_value(self.why.request::<ReasonRequest>())?;
        request["record"] = id.as_str().into();
        let path = ActionKind::RetryNow.descriptor().path(&segment(record.consumer.id.as_str()));
        let outcome = session.post(path.trim_start_matches('/'), key, &request).await;
        let outcome = with_retry_hint(outcome, Some(&id), key)?;
        session
            .print(&outcome, |outcome| format!("{id}: queued for retry{}", retry_warning(outcome)))
    }

    /// Retries or skips one record. The request carries the record's row version, so that it is
    /// rejected if the record changes meanwhile.
    async fn apply(
        &self,
        session: &Session,
        record: &RecordRef,
        key: &str,
        action: Resume,
    ) -> anyhow::Result<()> {
        let id = &record.id;
        // Use the version from the command line. Without one, a skip first looks among the records
        // in backoff, which can be skipped too.
        let version = match (record.version, action) {
            (None, Resume::Skip) => {
                find_in_backoff(session, id).await?.and_then(|retry| retry.row_version)
            }
            (version, _) => version,
        };

        // Otherwise use the current version of the held record.
        let row_version = match version {
            Some(version) => version,
            None => match (session.get::<HeldLine>(&path(id)).await, id.parse::<HeldRecord>()) {
                // The record is not held, so it may be in backoff, which has its own request.
                (Err(CallError::Refused(problem)), Ok(record))
                    if problem.status == 404 && action == Resume::Retry =>
                {
                    return self.end_backoff(session, &record, key).await;
                }
                (held, _) => held?.row_version,
            },
        };

        // The API calls the decision to retry or skip a *disposition*.
        let request = RecordActionRequest {
            disposition: action.as_str().to_owned(),
            row_version,
            ..self.why.request()
        };

        let path = path(id) + "/dispositions";
        let target = format!("{id}@{row_version}");
        let outcome =
            with_retry_hint(session.post(&path, key, &request).await, Some(&target), key)?;
        session.print(&outcome, |outcome| match action {
            Resume::Retry => {
                format!(
                    "{id}: queued for retry; it stays listed until the consumer applies it{}",
                    retry_warning(outcome)
                )
            }
            Resume::Skip => format!("{id}: skipped; the later records of its key will be applied"),
        })
    }
}

impl Selection {
    /// Previews and runs a bulk action on the held records that match the filters.
    async fn run(
        self,
        session: &Session,
        action: Resume,
        why: &Justification,
    ) -> anyhow::Result<Exit> {
        let request = RecordSelectionRequest {
            disposition: action.to_string(),
            records: RecordFilter {
                subscription: self.subscription,
                topic: self.topic,
                failure: self.failure,
                contract: self.contract,
                tenant: self.tenant,
                before: self.before,
            },
            canary: self.canary,
            rate: self.rate,
            ..why.request()
        };

        let path = "inbox/selections";
        bulk::create_and_apply(session, path, &request, why, self.dry_run, self.no_input).await
    }
}

impl From<&str> for RecordRef {
    fn from(text: &str) -> Self {
        // A replay's consumer name contains `@` too, so only a numeric suffix is a version.
        let (id, version) = text
            .rsplit_once('@')
            .and_then(|(id, version)| Some((id, Some(version.parse().ok()?))))
            .unwrap_or((text, None));
        let id = id.to_owned();
        Self { id, version }
    }
}

fn path(record: &str) -> String {
    format!("inbox/{}", segment(record))
}

/// The record, if it is in backoff.
async fn find_in_backoff(session: &Session, id: &str) -> Result<Option<RetryLine>, CallError> {
    if id.parse::<HeldRecord>().is_err() {
        return Ok(None);
    }
    let list: RetryList = session.get(&format!("inbox/retries?record={}", segment(id))).await?;
    Ok(list.records.into_iter().next())
}

/// Prints a record's failed attempts. The request is a POST, because the read is audited.
async fn print_attempts(
    session: &Session,
    record: &str,
    why: &Justification,
) -> anyhow::Result<Exit> {
    let path = path(record) + "/attempts";
    let request = why.request::<ReasonRequest>();
    let response = session.post(&path, &why.key(), &request).await?;
    for attempt in serde_json::from_value::<FailedAttempts>(response)?.attempts {
        session.print(&attempt, render::failed_attempt)?;
    }
    Ok(Exit::Done)
}
