//! Prints the steps, progress and next command of a cutover.

use application_core::debezium::cutover::{Cutover, CutoverObserver, Event};
use domain_core::cutover::CutoverState;
use std::io::{self, Write as _};

const AUDIT_FLAGS: &str = "--reference CHANGE --reason TEXT";

/// Prints the progress of a cutover to standard error.
#[derive(Debug, Clone, Copy)]
pub struct CutoverPrinter {
    /// Whether to print JSON lines instead of text.
    pub json: bool,
}

impl CutoverObserver for CutoverPrinter {
    fn observe(&self, event: Event<'_>) {
        let line = match event {
            _ if self.json => serde_json::json!(event).to_string(),
            Event::Started { number, total, step, description } => {
                format!("[{number}/{total}] {step}: {description}")
            }
            Event::Progress(text) => format!("      {text}"),
            Event::NeedsPlatform(text) => {
                format!(
                    "ACTION REQUIRED: {text}\nThe cutover continues when it has verified the change."
                )
            }
            Event::Undone(step) => format!("undone: {step}"),
            Event::NotUndone { step, reason } => {
                format!("NOT UNDONE, clean up manually: {step}: {reason}")
            }
            _ => return,
        };

        // A closed terminal must not stop a cutover.
        let _ = writeln!(
            io::stderr(),
            "{}",
            // Adds this command's `--profile` and `--database` to any command in the text.
            crate::operator::suggestion::aimed_message(&line.to_string())
        );
    }
}

/// Every step, followed by the summary.
pub(super) fn status(cutover: &Cutover) -> String {
    let steps = cutover.steps.iter().enumerate().map(|(index, step)| {
        // `done` is the number of completed steps.
        let mark = match index {
            _ if index < cutover.done => "done",
            _ if index == cutover.done && cutover.state == CutoverState::Running => "next",
            _ => "",
        };
        let irreversible_note = if step.point_of_no_return { " (point of no return)" } else { "" };
        let number = index + 1;
        let name = &step.name;
        let description = &step.description;
        format!("{mark:<4} {number:>2}. {name}: {description}{irreversible_note}")
    });
    let mut lines: Vec<_> = steps.collect();
    lines.push(format!("parameters: {}", cutover.parameters));
    lines.push(format!("planned by: {}", cutover.planned_by));

    let approval = match &cutover.approved_by {
        Some(name) if domain_core::identity::is_same_person(name, &cutover.planned_by) => {
            "self-approved with an unverified approval reference by"
        }
        _ => "approved by",
    };

    for (label, value) in [
        (approval, &cutover.approved_by),
        ("progress", &cutover.progress),
        ("last error", &cutover.error),
    ] {
        lines.extend(value.as_ref().map(|value| format!("{label}: {value}")));
    }

    lines.push(summary(cutover));
    lines.join("\n")
}

/// The state, its effect on appends, and the next command.
pub(super) fn summary(cutover: &Cutover) -> String {
    let Cutover { id, kind, state, .. } = cutover;
    let mut text = format!("cutover {id} ({kind}) is {state}");
    if cutover.is_stalled() {
        text += ", but no process is running it";
    }

    match (cutover.frozen, cutover.freeze_millis) {
        (true, _) => text += "; APPENDS ARE FROZEN",
        (false, Some(millis)) => text += &format!("; appends were frozen for {millis} ms"),
        (false, None) => {}
    }

    let command = |name: &str| format!("`countersign cutover {name} {AUDIT_FLAGS}`");
    let next = match state {
        _ if cutover.runner_alive || state.is_finished() => return text,
        CutoverState::Planned => format!(
            "Approve it with {}; add --approval TICKET if you planned it.",
            command(&format!("approve {id}"))
        ),
        CutoverState::Approved => format!("Start it with {}.", command("run")),
        CutoverState::Aborting => format!(
            "Finish the abort with {}; --force skips steps that cannot be undone.",
            command("abort")
        ),
        _ if cutover.committed => {
            format!("It has passed its point of no return. Resume it with {}.", command("run"))
        }
        _ => format!("Resume it with {}, or undo it with {}.", command("run"), command("abort")),
    };
    format!("{text}\n{next}")
}
