//! Builds the commands that messages suggest, so that a shell and the CLI read each value as it is.

/// Ends a command's options. Whatever follows is an operand, even if it starts with a hyphen.
const END_OF_OPTIONS: &str = " -- ";

/// Quotes a shell word.
pub fn quoted(text: &str) -> String {
    let plain = |character: char| character.is_ascii_alphanumeric() || "-_.:/@".contains(character);
    if text.chars().all(plain) && !text.is_empty() {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// A flag, such as `--aggregate`, with its value.
pub fn option(flag: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{flag}{separator}{}", quoted(value))
}

/// The command `countersign WORDS` on the object with this id. Add flags with [`with_flags`].
pub fn command(words: &str, id: impl AsRef<str>) -> String {
    with_ids(&format!("countersign {words}"), &[id])
}

/// Appends ids to a command that has none yet.
pub fn with_ids(command: &str, ids: &[impl AsRef<str>]) -> String {
    let has_hyphen = ids.iter().any(|id| id.as_ref().starts_with('-'));
    let separator = if has_hyphen { END_OF_OPTIONS } else { " " };
    let ids: Vec<_> = ids.iter().map(|id| quoted(id.as_ref())).collect();
    format!("{command}{separator}{}", ids.join(" ")).trim_end().to_owned()
}

/// Adds flags to a command, ahead of any ids that had to follow `--`.
pub fn with_flags(command: &str, flags: &str) -> String {
    // Ids have no quotes, so a quote shows that the `--` is part of a flag's value.
    match command.rsplit_once(END_OF_OPTIONS).filter(|(_, ids)| !ids.contains('\'')) {
        _ if flags.is_empty() => command.to_owned(),
        Some((start, ids)) => format!("{start} {flags}{END_OF_OPTIONS}{ids}"),
        None => format!("{command} {flags}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_start_with_a_hyphen_stay_values() {
        // The `--` inside this value must not be taken for the end of the options.
        let reason = option("--reason", "a -- b");
        let skip = |id| with_flags(&with_flags(&command("events skip", id), &reason), "--json");
        assert_eq!(skip("e"), "countersign events skip e --reason 'a -- b' --json");
        assert_eq!(skip("-e"), "countersign events skip --reason 'a -- b' --json -- -e");
        assert_eq!(option("--aggregate", "-it's"), r"--aggregate='-it'\''s'");
    }
}
