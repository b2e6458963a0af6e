//! Reads the format of `java.util.Properties`. The crate `java-properties` rejects the escaped
//! surrogate pairs that Java writes.

use anyhow::Context as _;
use std::collections::BTreeMap;

/// Java's white space: space, tab and form feed.
const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

/// The last of two equal keys wins. An error never quotes the text.
pub(super) fn parse(text: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let text = text.replace("\r\n", "\n");
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches(BLANKS)).zip(1..);

    let mut properties = BTreeMap::new();
    while let Some((first, number)) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }

        let mut line = first.to_owned();
        while is_continued(&line) {
            line.pop();
            line += lines.next().map_or("", |(next, _)| next);
        }

        let (key, value) = split_property(&line);
        let (key, value) = unescape(key).zip(unescape(value)).with_context(|| {
            format!(r"line {number}: \u needs four hexadecimal digits; write a backslash as \\")
        })?;
        properties.insert(key, value);
    }
    Ok(properties)
}

/// Whether the line ends with a backslash that is not itself escaped.
fn is_continued(line: &str) -> bool {
    let trailing_backslashes = line.len() - line.trim_end_matches('\\').len();
    trailing_backslashes % 2 == 1
}

/// The key and the value, both still escaped. The key ends at the first unescaped blank, `=` or
/// `:`.
fn split_property(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let key_end = line.find(|letter: char| {
        let ends_key = !escaped && (BLANKS.contains(&letter) || matches!(letter, '=' | ':'));
        escaped = !escaped && letter == '\\';
        ends_key
    });

    let (key, rest) = line.split_at(key_end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))
}

/// `None` if an escape is malformed. It collects UTF-16 units, so that two `\u` escapes can form a
/// surrogate pair.
fn unescape(text: &str) -> Option<String> {
    let mut units = Vec::new();
    let mut letters = text.chars();
    while let Some(mut letter) = letters.next() {
        if letter == '\\' {
            letter = match letters.next()? {
                'u' => {
                    let (digits, rest) = letters.as_str().split_at_checked(4)?;
                    units.push(u16::from_str_radix(digits, 16).ok()?);
                    letters = rest.chars();
                    continue;
                }
                't' => '\t',
                'n' => '\n',
                'r' => '\r',
                'f' => '\u{c}',
                other => other,
            };
        }
        units.extend_from_slice(letter.encode_utf16(&mut [0; 2]));
    }
    Some(String::from_utf16_lossy(&units))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_an_escaped_surrogate_pair() {
        assert_eq!(parse(r"a=\uD83D\uDE9A").unwrap()["a"], "🚚");
    }
}
