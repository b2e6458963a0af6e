//! Readable text for the API's state names and payloads.

use serde::de::IgnoredAny;

/// Deeper levels get no further indentation, which bounds the output for a deeply nested payload.
const MAX_INDENT: usize = 16;

/// A state, action or failure class in words, such as "On hold" for `HOLD`.
pub(crate) fn label(name: &str) -> String {
    let known = match name {
        "READY" => "Pending",
        "CLAIMED" => "In flight",
        "RETRY_WAIT" => "Retrying",
        "DELIVERY_RECORDED" => "Published",
        "HOLD" => "On hold",
        "LEGACY_RECORDED_UNVERIFIED" => "Unverified",
        "LEGACY_ACCEPTED_UNVERIFIED" => "Accepted",
        "PREVIEWED" => "Not started",
        "POLLING_V2" => "Countersign relay",
        "LEGACY_POLLING" => "Legacy poller",
        "CDC" => "Change data capture",
        _ => return sentence_case(name),
    };
    known.to_owned()
}

/// The verb of a bulk action's disposition.
pub(crate) fn verb(disposition: &str) -> String {
    sentence_case(match disposition {
        "REMEDIATE_AND_REQUEUE" => "requeue",
        "SKIP_WITH_GAP" => "skip",
        "ACCEPT_LEGACY" => "accept",
        other => other,
    })
}

/// A consumer in words. In the API, `NAME@N` is the consumer during its Nth replay that reprocesses
/// events.
pub(crate) fn consumer(name: &str) -> String {
    match name.split_once('@') {
        Some((name, generation)) => format!("{name} (reprocessing {generation})"),
        None => name.to_owned(),
    }
}

/// A name or phrase with a capital, and with spaces for underscores.
pub(crate) fn sentence_case(name: &str) -> String {
    let mut text = name.to_ascii_lowercase().replace('_', " ");
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

/// JSON with one member or item per line. Other text is returned unchanged.
///
/// Only whitespace between tokens changes. Parsing and printing would reorder members, drop
/// duplicates and round numbers, any of which may be why the event failed.
pub(crate) fn indented(json: &str) -> String {
    if serde_json::from_str::<IgnoredAny>(json).is_err() {
        return json.to_owned();
    }

    let mut text = String::new();
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut escaped = false;

    let mut previous = ' ';
    for character in json.chars() {
        if in_string {
            in_string = escaped || character != '"';
            escaped = !escaped && character == '\\';
            text.push(character);
            continue;
        }
        if character.is_ascii_whitespace() {
            continue;
        }

        let opened = matches!(previous, '{' | '[');
        let closes = matches!(character, '}' | ']');
        if opened {
            depth += 1;
        }
        if closes {
            depth -= 1;
        }

        // A line ends after an opening bracket or a comma, and before a closing bracket. An empty
        // `{}` or `[]` stays on one line.
        if opened != closes || previous == ',' {
            text.push('\n');
            text.push_str(&"  ".repeat(depth.min(MAX_INDENT)));
        } else if previous == ':' {
            text.push(' ');
        }

        text.push(character);
        in_string = character == '"';
        previous = character;
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_states_and_actions_in_words() {
        assert_eq!(
            ["HOLD", "DEAD_LETTERED", "", "É"].map(label),
            ["On hold", "Dead lettered", "", "É"]
        );
        assert_eq!(["HOLD", "SKIP_WITH_GAP"].map(verb), ["Hold", "Skip"]);
        assert_eq!(["billing", "billing@2"].map(consumer), ["billing", "billing (reprocessing 2)"]);
    }

    #[test]
    fn indents_json_without_changing_order_duplicates_numbers_or_strings() {
        let json =
            r#"{"z":1.10,"z":[ ],"a":[12345678901234567890123,{"s":"a, \"b\": {c\\"}],"e":{}}"#;
        let expected = r#"{
  "z": 1.10,
  "z": [],
  "a": [
    12345678901234567890123,
    {
      "s": "a, \"b\": {c\\"
    }
  ],
  "e": {}
}"#;
        assert_eq!(indented(json), expected);

        for unchanged in ["", "{\"a\":", "]", "not json", "\"a b\"", "null"] {
            assert_eq!(indented(unchanged), unchanged);
        }

        // Each bracket gets a line with at most `MAX_INDENT` levels, which is under 40 bytes.
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        assert!(indented(&deep).len() < 40 * deep.len());
    }
}
