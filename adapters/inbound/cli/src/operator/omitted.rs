//! Handles an action whose `--reference`, `--reason` or `--approval` is missing.
//!
//! Invariant: they are filled in only on a development database. The API always requires them.

use super::described::descriptors;
use super::session::Session;
use application_core::operator::ports::development::DEFAULT_JUSTIFICATION;
use clap::ArgMatches;
use library_operator_api::{CallError, Client, Request};
use serde_json::Value;
use std::fmt;

/// An option whose value is recorded in the audit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AuditOption {
    /// Its id in the argument parser, and its name in the request body.
    name: &'static str,
    usage: &'static str,
}

const REFERENCE: AuditOption = AuditOption { name: "reference", usage: "--reference <ID>" };
const REASON: AuditOption = AuditOption { name: "reason", usage: "--reason <TEXT>" };
const APPROVAL: AuditOption = AuditOption { name: "approval", usage: "--approval <ID>" };

/// The hand-written commands, as `[group, subcommand]`, that need an approval ticket. With `--all`
/// they need none, because a second operator approves the bulk action instead.
const DESTRUCTIVE: [[&str; 2]; 4] =
    [["events", "skip"], ["events", "compensate"], ["events", "accept"], ["inbox", "skip"]];

/// The audit options that a command needs and lacks.
#[derive(Debug, Default)]
pub(super) struct Omitted(Vec<AuditOption>);

impl Omitted {
    /// `arguments` are those of `countersign GROUP COMMAND`.
    pub(super) fn of(command: [&str; 2], arguments: &ArgMatches) -> Self {
        let has = |name: &str| arguments.ids().any(|id| id == name);
        let is_set = |name: &str| has(name) && arguments.get_flag(name);

        // Every action has a reason code, at least by default. Any other command only reads.
        if !has("reason_code") {
            return Self::default();
        }

        let is_destructive = DESTRUCTIVE.contains(&command) && !is_set("all");
        // A generated command's descriptor declares whether it needs an approval.
        let [group, _] = command;
        let declares_approval =
            descriptors(group).any(|action| action.command == command && action.needs_approval);
        let needs_approval = (is_destructive || declares_approval) && !is_set("dry_run");

        let needed = [REFERENCE, REASON].into_iter().chain(needs_approval.then_some(APPROVAL));
        Self(needed.filter(|option| !has(option.name)).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A session that fills in the options if the database is for development.
    ///
    /// A command that lacks only its approval is always sent, because the API rejects it with its own
    /// exit code. Otherwise the outer error is the usage error. The inner result is that of
    /// connecting, which the command reports only if it needs the API.
    pub(super) async fn complete(
        self,
        session: anyhow::Result<Session>,
    ) -> Result<anyhow::Result<Session>, Self> {
        match session {
            Ok(session) if session.client.is_development().await => {
                let client = Box::new(FillingClient { client: session.client, omitted: self });
                Ok(Ok(Session { client, ..session }))
            }
            session if self.0 == [APPROVAL] => Ok(session),
            _ => Err(self),
        }
    }
}

/// The usage error, worded like that of the argument parser.
impl fmt::Display for Omitted {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "the following required arguments were not provided:")?;
        for AuditOption { usage, .. } in &self.0 {
            writeln!(out, "  {usage}")?;
        }
        write!(out, "\nFor more information, try '--help'.")
    }
}

/// Adds the omitted options to each action.
struct FillingClient {
    client: Box<dyn Client>,
    omitted: Omitted,
}

#[async_trait::async_trait]
impl Client for FillingClient {
    async fn send(&self, request: Request<'_>) -> Result<Value, CallError> {
        let Request::Post { path, key, body } = request else {
            return self.client.send(request).await;
        };

        let mut fields: Value = serde_json::from_slice(body).expect("a request is JSON");
        for AuditOption { name, .. } in &self.omitted.0 {
            fields[name] = DEFAULT_JUSTIFICATION.into();
        }
        self.client.send(Request::Post { path, key, body: fields.to_string().as_bytes() }).await
    }
}
