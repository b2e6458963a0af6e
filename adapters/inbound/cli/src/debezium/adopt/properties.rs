//! Reads the format of `java.util.Properties`. The crate `java-properties` rejects the escaped
//! surrogate pairs that Java writes.

use anyhow::Context as _;
use std::collections::BTreeMap;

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
        while (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            line.pop();
            line += lines.next().map_or("", |(next, _)| next);
        }

        let mut escaped = false;
        let end = line.find(|letter| {
            let ends = !escaped && (BLANKS.contains(&letter) || matches!(letter, '=' | ':'));
            escaped = !escaped && letter == '\\';
            ends
        });

        let (key, rest) = line.split_at(end.unwrap_or(line.len()));
        let rest = rest.trim_start_matches(BLANKS);
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS);
        let (key, value) = unescape(key).zip(unescape(value)).with_context(|| {
            format!(r"line {number}: \u needs four hexadecimal digits; write a backslash as \\")
        })?;
        properties.insert(key, value);
    }
    Ok(properties)
}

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
