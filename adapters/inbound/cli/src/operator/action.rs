//! The parts that all operator actions share: audit arguments, idempotency keys and exit codes.

use super::session::Session;
use super::suggestion;
use crate::{Exit, print_stderr};
use clap::Args;
use domain_core::hashing::Sha256Digest;
use library_operator_api::CallError;
use library_operator_api::wire::Reasons;
use serde_json::Value;
use std::io::{self, IsTerminal as _, Write as _};

#[derive(Debug, Clone, Args)]
pub struct Justification {
    /// Incident or change ticket, such as INC-7, '#4711' or a URL; recorded in the audit log.
    /// Required, except on a development database
    #[arg(long, value_name = "ID")]
    reference: Option<String>,
    /// Reason for the action, recorded in the audit log. Required, except on a development database
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Your own category for the reason, recorded in the audit log
    #[arg(long, value_name = "CODE", default_value = "OPERATOR")]
    reason_code: String,
    /// Ticket in which another person approved the action, audited as unverified; required to skip,
    /// compensate or accept by ID
    #[arg(long, value_name = "ID")]
    approval: Option<String>,
    /// Idempotency key: repeating an action with the same key has no further effect [default:
    /// random]
    #[arg(long, value_name = "KEY")]
    key: Option<String>,
}

impl Justification {
    /// The given idempotency key, or a new random one on each call.
    pub(crate) fn key(&self) -> String {
        self.key.clone().unwrap_or_else(|| uuid::Uuid::new_v4().to_string())
    }

    /// A request with the audit fields set and all others at their defaults.
    /// The session fills in those that may be omitted; see [`super::omitted`].
    pub(crate) fn request<T: From<Reasons>>(&self) -> T {
        T::from(Reasons {
            reason_code: self.reason_code.clone(),
            reason: self.reason.clone().unwrap_or_default(),
            reference: self.reference.clone().unwrap_or_default(),
            approval: self.approval.clone(),
        })
    }
}

/// The idempotency key for one of a command's several requests. It is a hash, because `part` may be
/// too long for a key or contain characters that keys do not allow.
pub(crate) fn derive_key(command_key: &str, part: &str) -> String {
    Sha256Digest::of(format!("{command_key} {part}").as_bytes()).to_hex()
}

/// If the outcome is unknown, adds the arguments that make a retry idempotent to the error: the
/// idempotency `key`, and the `target` that it belongs to if the command can take several.
pub(crate) fn with_retry_hint<T>(
    result: Result<T, CallError>,
    target: Option<&str>,
    key: &str,
) -> anyhow::Result<T> {
    result.map_err(|error| {
        if !error.is_unknown() {
            return error.into();
        }
        let target = target.map_or_else(String::new, |target| format!(" for {target} only,"));
        anyhow::Error::new(error).context(format!(
            "outcome unknown (to retry safely, repeat the command{target} with --key {key})"
        ))
    })
}

/// If a step of the bulk action or replay at `path` lacked a second operator, says what that person
/// has to do. `command` is the CLI group, `bulk` or `replay`, and `id` is that of the action.
pub(crate) async fn suggest_approval(
    session: &Session,
    result: &Result<Value, CallError>,
    path: &str,
    (command, id): (&str, &str),
) {
    if !matches!(result, Err(CallError::Refused(problem)) if problem.code == "NO_APPROVAL") {
        return;
    }
    let current = session.get::<Value>(path).await.unwrap_or_default();
    print_stderr(match current["approver"].as_str() {
        Some(approver) => format!("{approver} approved it, so a different operator must start it"),
        None => format!(
            "to approve it, another operator runs: {}",
            suggestion::action_on(&format!("{command} approve"), id)
        ),
    });
}

/// Shows what a step of a two-person action will do. On a terminal, it also asks whether to
/// continue, and returns the answer.
pub(crate) fn review(session: &Session, summary: &str) -> io::Result<bool> {
    if session.json {
        return Ok(true);
    }
    print_stderr(summary);
    if !io::stdin().is_terminal() || ask_to_continue()? {
        return Ok(true);
    }
    print_stderr("not confirmed; nothing was changed");
    Ok(false)
}

/// Prompts on the terminal.
pub(crate) fn ask_to_continue() -> io::Result<bool> {
    write!(io::stderr(), "Continue? [y/N] ")?;
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// The exit code of an accepted action, given the result of showing its `status`. A failure to show
/// it must not be reported as a rejection, so it suggests `countersign COMMAND ID` instead.
pub(crate) fn after_acceptance(status: anyhow::Result<Exit>, command: &str, id: &str) -> Exit {
    status.unwrap_or_else(|error| {
        print_stderr(format_args!(
            "the action was accepted, but its progress is unknown: {error:#}; \
             check it with `{}`",
            suggestion::read_of(command, id)
        ));
        Exit::OutcomeUnknown
    })
}

/// Calls `apply` with each target and its idempotency key.
/// A single target uses the command's key; several use keys derived from it and their `name`.
///
/// A destructive action takes a single target, so that discarding many always involves a second
/// operator.
pub(crate) async fn apply_to_each<T>(
    destructive: bool,
    why: &Justification,
    targets: &[T],
    name: impl Fn(&T) -> &str,
    apply: impl AsyncFn(&T, &str) -> anyhow::Result<()>,
) -> anyhow::Result<Exit> {
    if destructive && targets.len() > 1 {
        print_stderr(
            "nothing was changed: skip, compensate and accept take one target at a time. To skip or accept many, \
             use --all, which needs a second operator's approval",
        );
        return Ok(Exit::Rejected);
    }

    let key = why.key();
    if let [target] = targets {
        apply(target, &key).await?;
        return Ok(Exit::Done);
    }

    let mut exits = Vec::new();
    for target in targets {
        let name = name(target);
        exits.push(match apply(target, &derive_key(&key, name)).await {
            Ok(()) => Exit::Done,
            Err(error) => {
                let Some(exit) = exit_for(&error) else {
                    return Err(error.context(name.to_owned()));
                };
                print_stderr(format_args!("{name}: {error:#}"));
                exit
            }
        });
    }
    Ok(combine(&exits))
}

/// The exit code for a rejection or an unknown outcome; `None` for any other error.
pub(crate) fn exit_for(error: &anyhow::Error) -> Option<Exit> {
    match error.downcast_ref::<CallError>()? {
        error if error.is_unknown() => Some(Exit::OutcomeUnknown),
        CallError::Refused(_) => Some(Exit::Rejected),
        _ => None,
    }
}

/// The exit code of a command, given that of each of its targets.
fn combine(exits: &[Exit]) -> Exit {
    if exits.contains(&Exit::OutcomeUnknown) {
        Exit::OutcomeUnknown
    } else if !exits.contains(&Exit::Rejected) {
        Exit::Done
    } else if exits.contains(&Exit::Done) {
        Exit::PartlyApplied
    } else {
        Exit::Rejected
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain_core::identity::CommandId;
    use library_operator_api::wire::Problem;

    /// The error of an action on the target `e-1@1.2` with the key `k`, to which the server
    /// responded with this problem code.
    fn error_with_code(code: &str) -> anyhow::Error {
        let problem = Problem { code: code.to_owned(), ..Problem::default() };
        let result = Err::<(), _>(CallError::Refused(Box::new(problem)));
        with_retry_hint(result, Some("e-1@1.2"), "k").unwrap_err()
    }

    #[test]
    fn reports_a_rejection_only_when_no_outcome_is_unknown() {
        let unknown = exit_for(&error_with_code("OUTCOME_UNKNOWN")).unwrap();
        let bad_gateway = exit_for(&CallError::NotUnderstood(502).into()).unwrap();
        let rejected = exit_for(&error_with_code("CHANGED")).unwrap();
        // Unlike a gateway's 502, a 404 from another server is an ordinary failure.
        assert_eq!(exit_for(&CallError::NotUnderstood(404).into()), None);

        for (exits, exit) in [
            (vec![unknown, bad_gateway], Exit::OutcomeUnknown),
            (vec![Exit::Done, rejected, unknown], Exit::OutcomeUnknown),
            (vec![Exit::Done, rejected], Exit::PartlyApplied),
            (vec![rejected, rejected], Exit::Rejected),
            (vec![Exit::Done, Exit::Done], Exit::Done),
        ] {
            assert_eq!(combine(&exits), exit, "{exits:?}");
        }
    }

    #[test]
    fn suggests_a_retry_only_for_an_unknown_outcome() {
        let message = |code| format!("{:#}", error_with_code(code));
        assert!(message("OUTCOME_UNKNOWN").contains("for e-1@1.2 only, with --key k"));
        assert!(!message("CHANGED").contains("--key"));
    }

    #[test]
    fn never_reports_an_accepted_action_as_rejected() {
        let exit = |status| after_acceptance(status, "bulk follow", "b-1");
        // The token expired, or the database failed over, while the server kept working.
        for code in ["NO_TOKEN", "STORE_AWAY"] {
            assert_eq!(exit(Err(error_with_code(code))), Exit::OutcomeUnknown);
        }
        assert_eq!(exit(Ok(Exit::PartlyApplied)), Exit::PartlyApplied);
    }

    #[test]
    fn derived_keys_are_valid_and_distinct() {
        // A key has at most 128 characters. The first two names would collide if `@` were merely
        // replaced, and the third is too long to append.
        let longest = "k".repeat(128);
        let keys = ["a@b", "a-b", &longest].map(|name| derive_key(&longest, name));
        for key in &keys {
            CommandId::parse(key.as_str()).unwrap();
        }
        assert!(keys[0] != keys[1] && keys[1] != keys[2]);
    }
}
