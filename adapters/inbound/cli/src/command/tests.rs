//! Tests the parsing of command lines: the clap definitions, aliases and conflicting arguments.

use super::*;
use clap::error::ErrorKind;
use clap::{CommandFactory as _, Parser};

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    options: GlobalOptions,
    #[command(subcommand)]
    command: Command<String>,
}

impl SecretRef for String {
    fn parse(text: &str) -> Result<Self, String> {
        Ok(text.to_owned())
    }
}

/// Returns the parsed command as `Debug` text, which can be compared. In `line`, `WHY` stands for
/// the audit flags, and the IDs are arbitrary.
fn parse(line: &str) -> Result<String, clap::Error> {
    let line = format!("countersign {line}").replace("WHY", "--reference INC-1 --reason test");
    Cli::try_parse_from(line.split(' ')).map(|cli| format!("{cli:?}"))
}

#[test]
fn definitions_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn aliases_parse_to_the_same_commands() {
    for (command, alias) in [
        ("events requeue e WHY", "events unhold e WHY"),
        ("events requeue e WHY", "events retry e WHY"),
        ("events accept e WHY", "events mark-published e WHY"),
        ("inbox retry c:t:0:1 WHY", "inbox requeue c:t:0:1 WHY"),
        ("bulk apply b WHY", "bulk start b WHY"),
        ("replay begin r WHY", "replay start r WHY"),
        ("replay count c --topic t WHY", "replay preview c --topic t WHY"),
        ("outbox rebind --destination d WHY", "outbox reassign --destination d WHY"),
        ("outbox epoch --expected 1 CDC WHY", "outbox switch-authority --expected 1 CDC WHY"),
    ] {
        assert_eq!(parse(command).unwrap(), parse(alias).unwrap());
    }
}

#[test]
fn rejects_named_targets_combined_with_all() {
    for line in [
        "events requeue e-1 --all WHY",
        "events requeue e-1 --tenant t WHY",
        "inbox retry c:t:0:1 --all WHY",
    ] {
        let kind = parse(line).unwrap_err().kind();
        assert_eq!(kind, ErrorKind::ArgumentConflict, "{line}");
    }
    // `--no-input` is meant for `--all`, but it selects nothing, so it does not conflict.
    parse("events requeue e-1 --no-input WHY").unwrap();
}
