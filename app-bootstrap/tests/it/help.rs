//! Every `--help` page has short lines and at most ten options under a heading. The examples of the
//! main commands are still valid command lines when the page is wrapped at 80 columns.

use app_bootstrap::commands::Cli;
use clap::{CommandFactory as _, Parser as _};
use std::process::Command;

/// The full names of a command and of each command below it.
fn command_paths(command: &clap::Command, path: &str) -> Vec<String> {
    let children = command.get_subcommands();
    let below =
        children.flat_map(|child| command_paths(child, &format!("{path} {}", child.get_name())));
    below.chain([path.to_owned()]).collect()
}

fn help_page(path: &str, columns: &str) -> String {
    let mut help = Command::new(testkit::built("countersign"));
    help.args(path.split(' ').skip(1)).arg("--help");
    let output = help.env("COLUMNS", columns).output().unwrap();
    assert!(output.status.success(), "{path}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn lines_are_wrapped_and_long_option_lists_are_grouped() {
    for path in command_paths(&Cli::command(), "countersign") {
        // The lines must be short even on a very wide terminal.
        let page = help_page(&path, "300");
        let mut options_under_heading = 0;
        for line in page.lines() {
            // clap does not wrap the usage.
            let limit = if line.starts_with("Usage:") { 120 } else { 100 };
            assert!(line.chars().count() <= limit, "{path}: {line}");
            // A line without indentation starts a new section.
            if line.starts_with(char::is_alphabetic) {
                options_under_heading = 0;
            }
            if line.starts_with("      --") {
                options_under_heading += 1;
            }
            assert!(options_under_heading <= 10, "{path} needs headings:\n{page}");
        }
    }
}

#[test]
fn examples_parse_as_a_narrow_terminal_shows_them() {
    let commands = "init,dev,serve,status,migrate,contracts add,contracts publish,events list,events show,\
                    events requeue,events skip,inbox retry";

    for command in commands.split(',') {
        let path = format!("countersign {command}");
        let page = help_page(&path, "80");
        let (_, rest) = page.split_once("\nExamples:\n").expect(&path);

        // The section ends at a blank line. Join the lines that a backslash continues.
        let examples = rest.split("\n\n").next().unwrap().replace("\\\n", "");
        for example in examples.lines() {
            assert!(example.trim().starts_with(&path), "{path}: {example}");
            // Split as a shell does: every second part was between single quotes, and is one
            // argument.
            let parts = example.split('\'').enumerate();
            let words = parts.flat_map(|(index, part)| match index % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
            Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{example}\n{error}"));
        }
    }
}
