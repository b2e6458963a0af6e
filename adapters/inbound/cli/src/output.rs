//! Standard output and standard error. A closed pipe, as in `| head`, never interrupts a command.
//!
//! Invariant: text from events and users cannot control a terminal.
//! Data that goes to a pipe or file is never altered.

use crate::operator::suggestion::aimed_message;
use std::fmt::{Display, Write as _};
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::atomic::{AtomicBool, Ordering};

static STDOUT_CLOSED: AtomicBool = AtomicBool::new(false);
static DIVERT_TO_STDERR: AtomicBool = AtomicBool::new(false);

/// Runs a step that reports in prose.
/// With `json`, its lines go to standard error, so that standard output stays JSON.
pub async fn divert_prose<T>(json: bool, step: impl Future<Output = T>) -> T {
    DIVERT_TO_STDERR.store(json, Ordering::Relaxed);
    let result = step.await;
    DIVERT_TO_STDERR.store(false, Ordering::Relaxed);
    result
}

/// Prints a line of a report to standard output, and points the commands that it has in backticks
/// at this deployment.
///
/// # Errors
/// Any write error except a closed pipe.
pub fn print_line(text: impl Display) -> io::Result<()> {
    let text = text.to_string();
    let is_json = text.starts_with(['{', '[']);
    print_data(if is_json { text } else { aimed_message(&text) })
}

/// Prints users' text to standard output. On a terminal, control characters are escaped.
pub(crate) fn print_data(text: impl Display) -> io::Result<()> {
    if DIVERT_TO_STDERR.load(Ordering::Relaxed) {
        print_stderr(text);
        return Ok(());
    }
    if io::stdout().is_terminal() {
        print_unescaped(escape(&text.to_string()))
    } else {
        print_unescaped(text)
    }
}

/// Like [`print_line`], without escaping: `--json` output is the same on a terminal and in a pipe.
pub(crate) fn print_unescaped(text: impl Display) -> io::Result<()> {
    match writeln!(io::stdout(), "{text}") {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            STDOUT_CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        result => result,
    }
}

/// Whether the reader of standard output has gone, so that a command which only prints can stop.
pub(crate) fn is_closed() -> bool {
    STDOUT_CLOSED.load(Ordering::Relaxed)
}

/// Prints a message to standard error, prefixed with the program's name. Write errors are ignored.
pub fn print_stderr(text: impl Display) {
    let text = aimed_message(&text.to_string());
    let line = if io::stderr().is_terminal() {
        format!("countersign: {}\n", escape(&text))
    } else {
        format!("countersign: {text}\n")
    };
    let _ = io::stderr().write_all(line.as_bytes());
}

/// Replaces control characters and bidirectional overrides with JSON's `\uXXXX`, which keeps a JSON
/// string's value. Tabs and line ends stay.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.replace("\r\n", "\n").chars() {
        let is_bidi_control =
            matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if is_bidi_control || character.is_control() && !matches!(character, '\n' | '\t') {
            let _ = write!(escaped, "\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::escape;

    #[test]
    fn escapes_terminal_controls_and_keeps_other_text() {
        // Clear screen, a color, delete, bell, a right-to-left override and a lone carriage return.
        assert_eq!(
            escape("\u{1b}[2J\u{9b}31m\u{7f}\u{7}\u{202e}paid\rvoid"),
            r"\u001b[2J\u009b31m\u007f\u0007\u202epaid\u000dvoid"
        );
        assert_eq!(escape("{\r\n\t\"이름\": \"é\\n\"}"), "{\n\t\"이름\": \"é\\n\"}");
    }
}
