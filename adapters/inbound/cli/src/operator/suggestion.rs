//! Builds the commands that the CLI suggests.
//!
//! Invariant: a suggested command reaches the same deployment as the command that printed it.

use application_core::shell;
use clap::ArgMatches;
use library_operator_api::target::Target;
use std::path::Path;
use std::sync::OnceLock;
use url::Url;

const AUDIT_FLAGS: &str = "--reference INCIDENT --reason TEXT";

static TARGET: OnceLock<Target> = OnceLock::new();

/// Repeats the command line's `--profile`, `--database` and `--server` in suggested commands. That
/// includes values from the environment, which may have been set for this command alone.
pub fn remember_target(arguments: &ArgMatches) {
    // A flag's value at the innermost subcommand that has it.
    let value = |flag: &str| {
        let levels = std::iter::successors(Some(arguments), |level| {
            level.subcommand().map(|(_name, inner)| inner)
        });
        let values = levels.filter_map(|level| level.try_get_raw(flag).ok().flatten()?.next());
        Some(values.last()?.to_string_lossy().into_owned())
    };
    let absolute =
        |path: String| Some(std::path::absolute(Path::new(&path)).ok()?.display().to_string());
    let without_credentials = |server: String| {
        let url = Url::parse(&server).ok()?;
        Some(url.origin().ascii_serialization() + url.path().trim_end_matches('/'))
    };
    TARGET.get_or_init(|| Target {
        profile: value("profile").and_then(absolute),
        database: value("database"),
        server: value("server").and_then(without_credentials),
    });
}

/// The flags that [`remember_target`] found on the command line.
pub fn remembered_target() -> Target {
    TARGET.get().cloned().unwrap_or_default()
}

/// Points a command that starts with `countersign` at this deployment.
pub fn aimed(command: &str) -> String {
    remembered_target().command(command)
}

/// Points each command that a message has in backticks at this deployment.
pub(crate) fn aimed_message(message: &str) -> String {
    remembered_target().message(message)
}

/// The read-only command `countersign WORDS`, which needs no audit flags.
pub(crate) fn read(words: &str) -> String {
    aimed(&format!("countersign {words}"))
}

/// The read-only command `countersign WORDS ID`.
pub(crate) fn read_of(words: &str, id: &str) -> String {
    aimed(&shell::command(words, id))
}

/// Like [`read`], with the flags that an action requires.
pub(crate) fn action(words: &str) -> String {
    read(&format!("{words} {AUDIT_FLAGS}"))
}

/// Like [`read_of`], with the flags that an action requires.
pub(crate) fn action_on(words: &str, id: &str) -> String {
    action_with(words, id, "")
}

/// Like [`action_on`], with further flags.
pub(crate) fn action_with(words: &str, id: &str, flags: &str) -> String {
    with_audit_flags(&shell::command(words, id), flags)
}

/// Completes an action's command with the flags that it requires, and with further ones.
pub(crate) fn with_audit_flags(command: &str, flags: &str) -> String {
    aimed(&shell::with_flags(&shell::with_flags(command, AUDIT_FLAGS), flags))
}
