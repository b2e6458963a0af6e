//! Splits PEM text into its blocks.
//!
//! PEM parsers look for a block only at the start of a line. `cat a.pem b.pem` puts it elsewhere if
//! the first file lacks its final line break, or if the second has a byte order mark.

const BEGIN: &str = "-----BEGIN ";

/// The text with each block at the start of a line.
pub fn separate(text: &str) -> String {
    blocks(text).collect()
}

/// Whether a parser would miss a block without [`separate`].
pub fn needs_separating(text: &str) -> bool {
    blocks(text).count() > text.lines().filter(|line| line.starts_with(BEGIN)).count()
}

/// The certificate blocks, each with its number among all blocks, from 1.
pub fn certificates(text: &str) -> impl Iterator<Item = (usize, String)> {
    (1..).zip(blocks(text)).filter(|(_, block)| block.contains("CERTIFICATE-----"))
}

fn blocks(text: &str) -> impl Iterator<Item = String> {
    let starts = text.match_indices(BEGIN).zip(text.split(BEGIN).skip(1));
    // A certificate that was commented out must stay untrusted.
    let is_comment =
        |at: usize| text[..at].trim_end_matches([' ', '\t']).ends_with(['#', ';', '/']);
    starts.filter(move |((at, _), _)| !is_comment(*at)).map(|(_, rest)| {
        let end =
            rest.find("-----END ").and_then(|end| Some(end + 10 + rest[end + 5..].find("-----")?));
        format!("{BEGIN}{}\n", &rest[..end.unwrap_or(rest.len())])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_block_wherever_it_starts_unless_it_is_commented_out() {
        let block = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
        for (between, blocks, is_needed) in [
            ("\n", 2, false),
            ("\r\n\r\n", 2, false),
            ("subject=CN=b\n", 2, false),
            ("", 2, true),
            ("\n\u{feff}", 2, true),
            ("\n# ", 1, false),
        ] {
            let text = [block, between, block].concat();
            assert_eq!(separate(&text), format!("{block}\n").repeat(blocks), "{between:?}");
            assert_eq!(needs_separating(&text), is_needed, "{between:?}");
        }
    }
}
