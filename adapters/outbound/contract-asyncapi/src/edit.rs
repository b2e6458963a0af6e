//! Edits YAML or JSON text and keeps its comments and layout.

use crate::strict;
use serde_json::Value;

/// Parses a document, or returns `None` if it is not strict YAML.
pub(crate) fn parse(text: &str) -> Option<Value> {
    let require_json = false;
    let mut budget = crate::documents::MAX_VALUES;
    strict::read(text, require_json, &mut budget).ok()
}

/// Sets members to strings that need no escaping. Each change is a JSON pointer and its new value.
///
/// Returns `None` if a member is missing or is not a one-line scalar.
pub(crate) fn replace(text: &str, changes: &[(String, String)]) -> Option<String> {
    let mut expected = parse(text)?;
    // `locate` fills in the line and column of each pointer.
    let mut places: strict::Places = changes.iter().map(|(at, _)| (at.clone(), None)).collect();
    strict::locate(text, &mut places);
    let line_starts: Vec<usize> =
        std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)).collect();

    let mut edits = Vec::new();
    for (pointer, new) in changes {
        *expected.pointer_mut(pointer)? = Value::from(new.as_str());

        // A member's place is that of its key, counted from 1. Its value follows the next colon.
        let (line, column) = places[pointer]?;
        let line_start = *line_starts.get(line - 1)?;
        let (key_offset, _) = text[line_start..].char_indices().nth(column - 1)?;
        let (_, after_colon) = text[line_start + key_offset..].split_once(':')?;
        let from_value = after_colon.trim_start();
        let begin = text.len() - from_value.len();

        // The old value's length, including any quotes, and the quote for the new value.
        let (length, quote) = match from_value.chars().next()? {
            quote @ ('\'' | '"') => (from_value[1..].find(quote)? + 2, &from_value[..1]),
            _ => {
                let ends = |next: char| next.is_whitespace() || ",}".contains(next);
                // A version such as 1.2.3 stays plain; a digest could be read as a number.
                let quote = if new.split('.').count() == 3 { "" } else { "'" };
                (from_value.find(ends).unwrap_or(from_value.len()), quote)
            }
        };
        edits.push((begin, begin + length, format!("{quote}{new}{quote}")));
    }

    edits.sort();
    let mut edited = String::new();
    let mut copied_until = 0;
    for (begin, end, new) in edits {
        edited.extend([text.get(copied_until..begin)?, &new]);
        copied_until = end;
    }

    edited.push_str(&text[copied_until..]);
    // The search above is only textual, so confirm that exactly the intended values changed.
    (parse(&edited)? == expected).then_some(edited)
}

/// Adds lines at the end of a document. Returns `None` unless its top level is an unindented map in
/// block style.
pub(crate) fn append(text: &str, lines: &[String]) -> Option<String> {
    let newline = newline(text);
    let separator = if text.ends_with('\n') { "" } else { newline };
    let edited = format!("{text}{separator}{}{newline}", lines.join(newline));
    parse(&edited).map(|_| edited)
}

/// Adds the members of an object as JSON before a document's closing brace. Returns `None` unless
/// that brace closes the top level.
pub(crate) fn insert(text: &str, members: &Value) -> Option<String> {
    let mut expected = parse(text)?;
    expected.as_object_mut()?.extend(members.as_object()?.clone());

    let (before, after) = text.rsplit_once('}')?;
    // YAML allows a comma after the last member.
    let before = before.trim_end().trim_end_matches(',');
    let added = format!("{members:#}").replace('\n', newline(text));
    let edited = format!("{before},{}{after}", added.strip_prefix('{')?);
    (parse(&edited)? == expected).then_some(edited)
}

fn newline(text: &str) -> &'static str {
    if text.contains("\r\n") { "\r\n" } else { "\n" }
}

#[cfg(test)]
mod tests {
    use super::replace;

    #[test]
    fn only_the_named_scalars_change() {
        let change = |at: &str| (at.to_owned(), "1e3".to_owned());
        // `1e3` needs quotes to stay a string. The text has comments, a two-byte character, CRLF,
        // and a value on the line after its key.
        let text = "# é\r\né: {a: x, \"b\": \"x\"} # c\r\nd:\r\n  ''\r\n";
        assert_eq!(
            replace(text, &[change("/d"), change("/é/a"), change("/é/b")]).unwrap(),
            "# é\r\né: {a: '1e3', \"b\": \"1e3\"} # c\r\nd:\r\n  '1e3'\r\n"
        );

        // A block scalar and an absent value cannot be replaced.
        assert_eq!(replace("a: |\n  x\n", &[change("/a")]), None);
        assert_eq!(replace("a:\nb: 1\n", &[change("/a")]), None);
    }
}
