//! Every `countersign` command in `runbooks/` and the manual is valid, and a runbook's block is
//! safe to paste whole.

use crate::app::{TestApp, eventually};
use app_bootstrap::commands::Cli;
use clap::Parser as _;
use clap::error::ErrorKind;

const FOLDERS: [&str; 4] =
    ["../runbooks", "../docs/guides", "../docs/components", "../docs/reference"];

/// The text of each page in a folder, with its continued lines joined.
fn pages(folder: &str) -> Vec<String> {
    let files = std::fs::read_dir(folder).unwrap();
    files
        .map(|file| file.unwrap().path())
        .filter(|file| file.extension().is_some_and(|name| name == "md"))
        .map(|file| std::fs::read_to_string(file).unwrap().replace("\\\n", ""))
        .collect()
}

fn without_comment(line: &str) -> &str {
    line.split("  #").next().unwrap().trim_end()
}

/// The arguments of a line's first command.
fn words(line: &str) -> Vec<String> {
    let line = without_comment(line).split(['&', '>', '|']).next().unwrap();
    let quote = line.chars().find(|character| "\"'".contains(*character)).unwrap_or('"');

    // Every second part is quoted, and so is one argument.
    let mut arguments = Vec::new();
    for (index, part) in line.split(quote).enumerate() {
        if index % 2 == 1 {
            arguments.push(part.to_owned());
        } else {
            arguments.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    arguments
}

/// The commands in the code blocks of a folder's pages.
fn commands(folder: &str) -> Vec<Vec<String>> {
    // A line with ` = ` is a setting, such as a dependency in a manifest, and not a command.
    let is_command = |line: &&str| line.starts_with("countersign ") && !line.contains(" = ");
    pages(folder).concat().lines().filter(is_command).map(words).collect()
}

/// Parses a command, with values for its placeholders.
fn parse(command: &[String]) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(command.iter().map(|word| match word.as_str() {
        "$EPOCH" | "$VERSION" | "$CUTOVER" | "$ROW" => "1",
        "RECORD" => "billing:shop.events:0:7",
        "COMMAND" => "status",
        "TOOL" => "flyway",
        "…" => "--help",
        word if word.starts_with('$') => "INC-1",
        word => word,
    }))
}

#[test]
fn every_documented_command_parses() {
    let all = FOLDERS.map(commands).concat();

    // The lower bound shows that the search still finds the commands.
    assert!(all.len() > 75, "{all:?}");
    for command in all {
        if let Err(error) = parse(&command) {
            panic!("{command:?}: {error}");
        }
    }
}

/// A sentence may just name a command.
/// One that has flags, or that the reader is told to run, must be complete.
#[test]
fn commands_in_sentences_are_complete() {
    let (mut checked, mut errors) = (0, Vec::new());
    for page in FOLDERS.map(pages).concat() {
        // Splitting at the fences gives prose and code blocks in turn.
        let prose: String = page.split("```").step_by(2).collect();
        let parts: Vec<_> = prose.split('`').collect();

        // Each pair is some prose and the inline code that follows it.
        let (pairs, _) = parts.as_chunks::<2>();
        for [before, code] in pairs {
            if !code.starts_with("countersign ") {
                continue;
            }

            checked += 1;
            let only_names_command =
                !code.contains(" --") && !before.trim_end().to_lowercase().ends_with("run");
            let error = parse(&words(code)).err().filter(|error| match error.kind() {
                ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => false,
                ErrorKind::MissingRequiredArgument
                | ErrorKind::MissingSubcommand
                | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !only_names_command,
                _ => true,
            });
            errors.extend(error.map(|error| format!("{code}: {error}")));
        }
    }
    assert!(checked > 100 && errors.is_empty(), "{}", errors.join("\n"));
}

/// A pasted block continues after a failure, and a confirmation prompt would take its next line as
/// the answer.
#[test]
fn no_block_continues_after_a_failed_change() {
    // A line that contains one of these changes something. Unless it is the last of its block, it
    // must end with `&&`.
    let changes = [
        "--reference",
        " migrate",
        "contracts add",
        "contracts lock",
        "contracts publish",
        "cdc remove",
        "adopt plan",
        "--alter",
        "--create",
        "DROP ",
    ];

    let text = pages("../runbooks").concat();
    let blocks = text.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let unguarded: Vec<_> = blocks
        .flat_map(|block| block.lines().rev().skip(1).map(without_comment))
        .filter(|line| changes.iter().any(|change| line.contains(change)) && !line.ends_with("&&"))
        .collect();
    assert!(unguarded.is_empty(), "{unguarded:#?}");
}

/// These commands need no values from an incident, so they run on any outbox.
#[tokio::test(flavor = "multi_thread")]
async fn read_only_runbook_commands_succeed() {
    let app = TestApp::ready().await;
    let _relay = app.serve();
    eventually("the relay is ready", async || {
        (app.described().first()?["ready"] == true).then_some(())
    })
    .await;

    let mut read_only = commands("../runbooks");
    read_only.retain(|command| {
        let words: Vec<_> = command.iter().map(String::as_str).collect();
        matches!(
            words[1..],
            ["describe" | "preflight"] | ["config", _] | ["outbox", "status"] | ["events", "list"]
        )
    });

    read_only.sort();
    read_only.dedup();

    // One command for each pattern above.
    assert_eq!(read_only.len(), 5, "{read_only:?}");

    for arguments in read_only {
        let words: Vec<_> = arguments[1..].iter().map(String::as_str).collect();
        app.run(&words);
    }
}
