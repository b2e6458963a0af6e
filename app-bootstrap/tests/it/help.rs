//! The help pages that the binary prints.

use app_bootstrap::cli::Cli;
use clap::{CommandFactory as _, Parser as _};
use std::process::Command;

/// The full names of a command and of each command below it.
fn paths(command: &clap::Command, path: &str) -> Vec<String> {
    let children = command.get_subcommands();
    let below = children.flat_map(|child| paths(child, &format!("{path} {}", child.get_name())));
    below.chain([path.to_owned()]).collect()
}

fn help(path: &str, columns: &str) -> String {
    let mut help = Command::new(testkit::built("countersign"));
    help.args(path.split(' ').skip(1)).arg("--help");
    let output = help.env("COLUMNS", columns).output().unwrap();
    assert!(output.status.success(), "{path}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn lines_are_wrapped_and_long_option_lists_are_grouped() {
    for path in paths(&Cli::command(), "countersign") {
        let page = help(&path, "300");
        let mut options = 0;
        for line in page.lines() {
            // clap does not wrap the usage.
            let limit = if line.starts_with("Usage:") { 120 } else { 100 };
            assert!(line.chars().count() <= limit, "{path}: {line}");
            if line.starts_with(char::is_alphabetic) {
                options = 0;
            }
            options += usize::from(line.starts_with("      --"));
            assert!(options <= 10, "{path} needs headings:\n{page}");
        }
    }
}

#[test]
fn examples_parse_as_a_narrow_terminal_shows_them() {
    let commands = "init,dev,serve,status,migrate,contracts add,contracts publish,events list,events show,\
                    events requeue,events skip,inbox retry";
    for command in commands.split(',') {
        let path = format!("countersign {command}");
        let page = help(&path, "80");
        let (_, rest) = page.split_once("\nExamples:\n").expect(&path);
        let examples = rest.split("\n\n").next().unwrap().replace("\\\n", "");
        for example in examples.lines() {
            assert!(example.trim().starts_with(&path), "{path}: {example}");
            // Every second part is quoted.
            let parts = example.split('\'').enumerate();
            let words = parts.flat_map(|(index, part)| match index % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{example}\n{error}"));
        }
    }
}
