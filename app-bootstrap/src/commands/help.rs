//! The layout of the help: its width, examples, and headings for commands and options.

use clap::{Arg, Command};

/// Help wraps at the terminal's width, up to this many columns.
const WIDTH: usize = 100;

/// Examples by command. Their lines fit 80 columns, because a wrapped line could not be pasted.
const EXAMPLES: [(&str, &str); 12] = [
    ("init", "countersign init\ncountersign init services/orders"),
    ("dev", "countersign dev\ncountersign dev --port 8080"),
    ("serve", "countersign serve --profile /etc/countersign/countersign.toml --json"),
    ("status", "countersign status\ncountersign status --server https://countersign.internal"),
    ("migrate", "countersign migrate --database secret://env/OWNER_URL"),
    (
        "contracts add",
        r"countersign contracts add --name shop.order.paid --to shop-events \
  --aggregate order --sample paid.json",
    ),
    ("contracts publish", "countersign contracts publish\ncountersign contracts publish --offline"),
    ("events list", "countersign events list --state HOLD --destination shop-events"),
    ("events show", "countersign events show EVENT_ID"),
    (
        "events requeue",
        r"countersign events requeue EVENT_ID --reference INC-7 --reason 'limit raised'
countersign events requeue --all --failure RECORD_TOO_LARGE --canary 10 \
  --reference INC-7 --reason 'limit raised'",
    ),
    (
        "events skip",
        r"countersign events skip EVENT_ID --reference INC-7 --approval CHG-12 \
  --reason 'test order'",
    ),
    (
        "inbox retry",
        r"countersign inbox retry --all --subscription billing --reference INC-7 \
  --reason 'receiver fixed'",
    ),
];

/// A command with this many options of its own lists them under [`HEADINGS`].
const MANY_OPTIONS: usize = 7;

/// A heading among a command's options.
struct Heading {
    /// The start of the commands' names, or empty for all commands.
    command: &'static str,
    title: &'static str,
    /// Their long names, separated by spaces.
    options: &'static str,
}

/// The first match wins. Going by name also covers the commands that are built from descriptors.
const HEADINGS: [Heading; 11] = [
    Heading {
        command: "bundle provision",
        title: "Connection",
        options: "server credentials nkey user password-file tls-ca tls-cert tls-key tls-first domain",
    },
    Heading { command: "replay count", title: "Pacing", options: "rate" },
    Heading { command: "contracts add", title: "Schema", options: "sample schema no-schema open" },
    Heading { command: "contracts add", title: "Contract", options: "name version to aggregate" },
    Heading {
        command: "adopt plan",
        title: "Connector",
        options: "connector set ignore rename-column",
    },
    Heading {
        command: "adopt plan",
        title: "Polled table",
        options: "view id-column quiet-seconds",
    },
    Heading {
        command: "adopt plan",
        title: "Kafka",
        options: "brokers topic without-topic partitioner",
    },
    Heading {
        command: "audit list",
        title: "Filters",
        options: "subject operator action reference",
    },
    Heading { command: "", title: "Audit", options: "reference reason reason-code approval key" },
    Heading { command: "", title: "Bulk action", options: "all canary rate no-input" },
    Heading {
        command: "",
        title: "Filters",
        options: "state failure contract payload-version destination subscription topic partition tenant aggregate \
         event report before since until from to",
    },
];

/// A command that is missing here is listed under the last heading.
const GROUPS: [(&str, &str); 7] = [
    ("Start here", "init dev serve status"),
    ("Set up and deploy", "migrate contracts config preflight prepare describe demo"),
    ("Find and resolve problems", "events scheduled aggregates outbox subscriptions inbox bulk"),
    ("Recover and account for events", "reconciliation replay erasures audit"),
    ("Work with Debezium", "adopt cdc cutover"),
    ("NATS operations", "bundle operation"),
    ("Other", "journal cards completions manual"),
];

const TEMPLATE: &str = "\
{about-with-newline}
{usage-heading} {usage}{after-help}

Options:
{options}

Run `countersign COMMAND --help` for a command's options and exit codes.";

/// Adds the examples and the option headings to a command and its subcommands.
fn annotate(mut command: Command, parents: &str) -> Command {
    let path = format!("{parents}{}", command.get_name());
    if let Some((_, examples)) = EXAMPLES.iter().find(|(name, _)| *name == path) {
        let rest = command.get_after_help().cloned().unwrap_or_default();
        let text = format!("Examples:\n  {}\n\n{rest}", examples.replace('\n', "\n  "));
        command = command.after_help(text.trim_end().to_owned());
    }

    // clap would spell out all six filters, on a line that it does not wrap.
    if path == "events republish" {
        command = command.override_usage(
            "countersign events republish [OPTIONS] --reference <ID> --reason <TEXT> <FILTERS>",
        );
    }

    if command.get_arguments().filter_map(Arg::get_long).count() >= MANY_OPTIONS {
        command = command.mut_args(|option| {
            let found = HEADINGS.iter().find(|heading| {
                path.starts_with(heading.command)
                    && heading.options.split(' ').any(|name| option.get_long() == Some(name))
            });
            option.help_heading(found.map(|heading| heading.title))
        });
    }
    command.mut_subcommands(|child| annotate(child, &format!("{path} ")))
}

/// A command's position in [`GROUPS`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    group: usize,
    index: usize,
}

/// Lays out every help page, and groups the commands of `root` by task. clap has no headings for
/// subcommands.
pub(super) fn grouped(root: Command) -> Command {
    let place = |command: &Command| {
        let mut groups = GROUPS.iter().enumerate();
        let listed = groups.find_map(|(group, (_, names))| {
            let mut names = names.split(' ');
            Some(Place { group, index: names.position(|name| name == command.get_name())? })
        });
        listed.unwrap_or(Place { group: GROUPS.len() - 1, index: usize::MAX })
    };

    let mut commands: Vec<_> = root.get_subcommands().collect();
    commands.retain(|command| !command.is_hide_set());
    commands.sort_by_key(|command| place(command));

    // clap aligns and wraps the whole list, and the headings are inserted afterwards.
    let ordered =
        commands.iter().enumerate().map(|(order, &command)| command.clone().display_order(order));

    let mut list = Command::new("")
        .subcommands(ordered)
        .disable_help_subcommand(true)
        .max_term_width(WIDTH)
        .help_template("{subcommands}");
    let mut text = format!("\n{}", list.render_help());
    for group in commands.chunk_by(|command, next| place(command).group == place(next).group) {
        let first = format!("\n  {}", group[0].get_name());
        let (heading, _) = GROUPS[place(group[0]).group];
        text = text.replacen(&first, &format!("\n\n{heading}:{first}"), 1);
    }

    root.after_help(text.trim().to_owned())
        .help_template(TEMPLATE)
        .max_term_width(WIDTH)
        .mut_subcommands(|command| annotate(command, ""))
}
