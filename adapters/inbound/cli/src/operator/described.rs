//! Generates and runs a subcommand from an operator action's *descriptor*, which declares its
//! command name, its API route, its *subject* (the object that it acts on) and its options.

use super::action::{Justification, with_retry_hint};
use super::session::{Session, segment};
use super::suggestion;
use crate::Exit;
use application_core::operator::actions::{ActionKind, Descriptor, Format};
use clap::{Arg, ArgMatches, Args as _, Command, FromArgMatches as _};
use library_operator_api::wire::ReasonRequest;
use serde_json::Value;

/// A parsed subcommand. The API validates its arguments.
#[derive(Debug)]
pub(super) struct Described {
    descriptor: &'static Descriptor,
    subject: Option<String>,
    options: Vec<(&'static str, String)>,
    why: Justification,
}

/// The actions of a command group.
pub(super) fn descriptors(group: &str) -> impl Iterator<Item = &'static Descriptor> {
    let all = ActionKind::ALL.iter().map(|kind| kind.descriptor());
    all.filter(move |descriptor| {
        let [descriptor_group, _] = descriptor.command;
        descriptor_group == group
    })
}

/// Builds an action's subcommand: its subject as a positional argument, its options, and the audit
/// flags. An argument's `cli` is its spelling on the command line, and `name` that in the API.
pub(super) fn subcommand(descriptor: &'static Descriptor) -> Command {
    let subject = descriptor.subject.iter().map(|subject| {
        Arg::new(subject.name).value_name(subject.cli).help(subject.help).required(true)
    });

    let options = descriptor.options.iter().map(|option| {
        let flag = Arg::new(option.name).long(option.cli.trim_start_matches('-')).help(option.help);
        let placeholder = match option.format {
            Format::Destination => "NAME",
            Format::Id | Format::Aggregate => "ID",
            Format::Time => "TIME",
            Format::Text => "TEXT",
            Format::Number => "NUMBER",
            // Like every option, a flag is passed to the API as a string.
            Format::Flag => {
                return flag
                    .num_args(0)
                    .default_missing_value("true")
                    .value_parser(clap::value_parser!(String))
                    .action(clap::ArgAction::Set);
            }
        };

        flag.value_name(placeholder)
            // A Kafka cluster or topic id may start with a hyphen.
            .allow_hyphen_values(option.format == Format::Text)
            .required(option.required)
    });

    let [_, name] = descriptor.command;
    let command = Command::new(name).args(subject).args(options);
    let command = Justification::augment_args(command).about(descriptor.summary);

    // `mut_arg` would reorder the flags in the help.
    command.mut_args(|argument| {
        if descriptor.needs_approval && argument.get_id() == "approval" {
            argument.help(
                "Ticket in which another person approved the action, \
                               audited as unverified; required",
            )
        } else {
            argument
        }
    })
}

impl Described {
    pub(super) fn parse(
        descriptor: &'static Descriptor,
        matches: &ArgMatches,
    ) -> Result<Self, clap::Error> {
        let value = |name: &str| matches.get_one::<String>(name).cloned();
        let options = descriptor.options.iter();
        Ok(Self {
            descriptor,
            subject: descriptor.subject.as_ref().and_then(|subject| value(subject.name)),
            options: options
                .filter_map(|option| Some((option.name, value(option.name)?)))
                .collect(),
            why: Justification::from_arg_matches(matches)?,
        })
    }

    /// Posts the action with its options and audit fields, and prints the outcome.
    pub(super) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        // An action without a subject applies to the whole outbox.
        let subject = self.subject.as_deref().unwrap_or("outbox");
        let path = self.descriptor.path(&segment(subject));
        let mut request = serde_json::to_value(self.why.request::<ReasonRequest>())?;
        for (name, value) in self.options {
            request[name] = value.into();
        }

        let key = self.why.key();
        let outcome = session.post(path.trim_start_matches('/'), &key, &request).await;
        let outcome = with_retry_hint(outcome, None, &key)?;
        session.print(&outcome, |outcome| result(self.descriptor, subject, outcome))?;
        Ok(Exit::Done)
    }
}

/// An action's message. If the action has created a bulk action, that one's commands follow.
fn result(descriptor: &Descriptor, subject: &str, outcome: &Value) -> String {
    let message = (descriptor.success)(subject, outcome);
    let Some(id) = outcome["bulkId"].as_str() else {
        return message;
    };

    if descriptor.name == ActionKind::CompensateBulk.descriptor().name {
        format!(
            "{id}  PREVIEWED  {message}\nOne operator approves it: {}\nA different one starts it: {}",
            suggestion::action_on("bulk approve", id),
            suggestion::action_on("bulk apply", id)
        )
    } else {
        format!("{message}\nTo follow it: {}", suggestion::read_of("bulk follow", id))
    }
}
