//! The messages for a new user's ordinary mistakes.

mod checks;
mod connections;
mod contracts;
mod events;
mod settings;

#[track_caller]
fn assert_mentions(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "no `{part}` in:\n{output}");
    }
}
