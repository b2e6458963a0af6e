//! Points suggested commands at one deployment.
//!
//! Invariant: a suggested command reaches the deployment that it was printed for, or fails. Without
//! these flags, it would use the database of whichever profile is in the working directory.

use application_core::shell::{option, with_flags};

/// The commands that take `--server`. They also take `--database`.
pub const API_COMMANDS: &[&str] = &[
    "aggregates",
    "audit",
    "bulk",
    "contracts retire",
    "contracts unretire",
    "erasures",
    "events",
    "inbox",
    "outbox",
    "reconciliation",
    "replay",
    "scheduled",
    "status",
    "subscriptions",
];

/// The other commands that take `--database`.
pub const DATABASE_COMMANDS: &[&str] =
    &["adopt", "cdc", "contracts publish", "cutover", "migrate", "prepare"];

/// The commands that use no deployment.
const OFFLINE_COMMANDS: &[&str] = &["bundle", "config convert", "init", "journal"];

/// The values of the flags that select a deployment. The default has none.
#[derive(Debug, Clone, Default)]
pub struct Target {
    /// The path of a profile, which is a deployment's configuration file.
    pub profile: Option<String>,
    /// A reference to a secret that holds a connection URL.
    pub database: Option<String>,
    /// The URL of the operator API.
    pub server: Option<String>,
}

impl Target {
    /// Adds the flags to a command that starts with `countersign`, unless it has one of them.
    pub fn command(&self, command: &str) -> String {
        let words = command.strip_prefix("countersign ").unwrap_or_default();
        let is_one_of = |commands: &[&str]| {
            let mut rests = commands.iter().filter_map(|start| words.strip_prefix(start));
            rests.any(|rest| rest.is_empty() || rest.starts_with(' '))
        };
        // Text in single quotes is a value, so only every other part can have a flag.
        let mut unquoted = words.split('\'').step_by(2).flat_map(str::split_whitespace);
        let has_target_flag =
            unquoted.any(|word| matches!(word, "--profile" | "--database" | "--server"));
        if words.is_empty() || has_target_flag || is_one_of(OFFLINE_COMMANDS) {
            return command.to_owned();
        }

        let uses_api = is_one_of(API_COMMANDS);
        let mut flags = Vec::new();
        match (&self.server, &self.profile) {
            (Some(server), _) if uses_api => {
                return with_flags(command, &option("--server", server));
            }
            (_, Some(profile)) => flags.push(option("--profile", profile)),
            // The command needs the server's profile, which is not known here.
            (Some(_), None) => flags.push("--profile PROFILE".to_owned()),
            (None, None) => {}
        }
        if uses_api || is_one_of(DATABASE_COMMANDS) {
            flags.extend(self.database.iter().map(|secret| option("--database", secret)));
        }
        with_flags(command, &flags.join(" "))
    }

    /// Adds the flags to each command that a message has in backticks.
    pub fn message(&self, message: &str) -> String {
        let parts = message.split('`').enumerate().map(|(index, part)| match index % 2 {
            1 => self.command(part),
            _ => part.to_owned(),
        });
        parts.collect::<Vec<_>>().join("`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: &str = "See `countersign inbox list`, `countersign serve` and `--all`.";

    #[test]
    fn each_command_gets_the_flags_that_it_takes() {
        let local = Target {
            profile: Some("/my shop/live.toml".to_owned()),
            database: Some("secret://env/URL".to_owned()),
            server: None,
        };
        let aimed = local.message(MESSAGE);
        assert_eq!(
            aimed,
            "See `countersign inbox list --profile '/my shop/live.toml' --database secret://env/URL`, \
             `countersign serve --profile '/my shop/live.toml'` and `--all`."
        );
        assert_eq!(local.message(&aimed), aimed);
        assert_eq!(Target::default().message(MESSAGE), MESSAGE);
    }

    #[test]
    fn a_command_without_an_api_does_not_fall_back_to_the_local_profile() {
        let remote = Target { server: Some("https://ops".to_owned()), ..Target::default() };
        assert_eq!(
            remote.message(MESSAGE),
            "See `countersign inbox list --server https://ops`, \
             `countersign serve --profile PROFILE` and `--all`."
        );
    }
}
