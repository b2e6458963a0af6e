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

fn parse(line: &str) -> Result<String, clap::Error> {
    let line = format!("countersign {line}").replace("WHY", "--reference INC-1 --reason test");
    Cli::try_parse_from(line.split(' ')).map(|cli| format!("{cli:?}"))
}

#[test]
fn definitions_are_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn released_spellings_parse_to_the_same_commands() {
    for (released, current) in [
        ("outbox fence --everything WHY", "outbox pause --all WHY"),
        ("outbox lift --everything WHY", "outbox unpause --all WHY"),
        ("outbox fence --destination d WHY", "outbox pause --destination d WHY"),
        ("outbox resume WHY", "outbox unfreeze WHY"),
        ("scopes list", "aggregates list"),
        ("scopes hold key WHY", "aggregates pause key WHY"),
        ("scopes release key WHY", "aggregates unpause key WHY"),
        ("events keep e WHY", "events place-legal-hold e WHY"),
        ("events release e WHY", "events remove-legal-hold e WHY"),
        ("events requeue e WHY", "events unhold e WHY"),
        ("events requeue e WHY", "events retry e WHY"),
        ("events accept e WHY", "events mark-published e WHY"),
        ("inbox retry c:t:0:1 WHY", "inbox requeue c:t:0:1 WHY"),
        ("bulk apply b WHY", "bulk start b WHY"),
        ("replay begin r WHY", "replay start r WHY"),
        ("replay count c --topic t WHY", "replay preview c --topic t WHY"),
        ("outbox rebind --destination d WHY", "outbox reassign --destination d WHY"),
        ("outbox epoch --expected 1 CDC WHY", "outbox switch-authority --expected 1 CDC WHY"),
        ("replay count c --topic t --anew WHY", "replay count c --topic t --reprocess WHY"),
    ] {
        assert_eq!(parse(released).unwrap(), parse(current).unwrap());
    }
}

#[test]
fn help_shows_only_the_current_spellings() {
    for (command, current, released) in [
        ("--help", "aggregates", "scopes"),
        ("outbox --help", "pause", "fence"),
        ("outbox --help", "unpause", "lift"),
        ("outbox --help", "unfreeze", "resume"),
        ("events --help", "remove-legal-hold", "release"),
        ("aggregates --help", "unpause", "release"),
        ("outbox pause --help", "--all", "--everything"),
        ("replay count --help", "--reprocess", "--anew"),
    ] {
        let help = parse(command).unwrap_err().to_string();
        assert!(help.contains(current) && !help.contains(released), "{help}");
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
    parse("events requeue e-1 --no-input WHY").unwrap();
}
