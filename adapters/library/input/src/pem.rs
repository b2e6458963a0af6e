//! Reads the blocks of every PEM file that Countersign uses, and rewrites them in the standard form.
//!
//! TLS libraries need each boundary at the start of a line. `cat a.pem b.pem`, YAML indentation and
//! a variable without line breaks all put it elsewhere.
//!
//! Invariant: a block that was commented out is never returned, so its CA stays untrusted.

use crate::{CERTIFICATES, decode};
use std::path::Path;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const COMMENT_MARKS: [char; 3] = ['#', ';', '/'];
/// The line length of RFC 7468.
const COLUMNS: usize = 64;

/// One block. It has no `Debug`, because it may be a private key.
pub struct Block {
    /// Its number among all blocks, from 1.
    pub number: usize,
    /// Its kind, such as `CERTIFICATE`.
    pub label: String,
    /// Its text in the standard form.
    pub text: String,
    /// Whether it has its END boundary.
    pub is_complete: bool,
    /// Whether the block is *plain*: its END boundary started a line. OpenSSL ignores any other
    /// block, such as an indented one, as surrounding text.
    pub is_plain: bool,
}

/// The blocks that are not commented out.
pub fn blocks(text: &str) -> Vec<Block> {
    let text = String::from_iter(text.split_inclusive('\n').filter(|line| !is_comment(line)));
    // Each pair is the text before a BEGIN boundary and the text after it.
    let parts = text.split(BEGIN).zip(text.split(BEGIN).skip(1));

    // After `cat`, a comment can start in the middle of a line.
    let kept =
        parts.filter(|(before, _)| !before.trim_end_matches([' ', '\t']).ends_with(COMMENT_MARKS));
    (1..).zip(kept).map(|(number, (_, rest))| Block::parse(number, rest)).collect()
}

/// The certificate blocks, each with its number among all blocks, from 1.
pub fn certificates(text: &str) -> impl Iterator<Item = (usize, String)> {
    blocks(text).into_iter().filter(Block::is_certificate).map(|block| (block.number, block.text))
}

/// A client's own certificate, followed by its intermediates.
pub fn chain(text: &str) -> Vec<Block> {
    from_first_plain(blocks(text).into_iter().filter(Block::is_certificate).collect())
}

/// The text of a client's private key, which is empty if there is none.
pub fn private_key(text: &str) -> String {
    let keys = blocks(text).into_iter().filter(|block| block.label.ends_with("PRIVATE KEY"));
    from_first_plain(keys.collect()).into_iter().map(|block| block.text).collect()
}

/// All blocks in the standard form.
pub fn separate(text: &str) -> String {
    blocks(text).into_iter().map(|block| block.text).collect()
}

/// Whether a TLS library would miss a block without [`separate`].
pub fn needs_separating(text: &str) -> bool {
    let blocks = blocks(text);
    let at_line_start = text.lines().filter(|line| line.starts_with(BEGIN)).count();
    blocks.len() > at_line_start || blocks.iter().any(|block| !block.is_plain)
}

/// Whether a TLS library that opens this file would miss a block, because it does not decode the
/// file or [`separate`] its blocks. A file that cannot be read is left to that library.
pub fn needs_own_reader(file: &Path) -> bool {
    CERTIFICATES.read(file).is_ok_and(|bytes| {
        !decode(&bytes).is_ok_and(|text| text.as_bytes() == bytes && !needs_separating(&text))
    })
}

/// Drops the blocks before the first plain one, if there is one. An unused certificate or key that
/// was disabled by indenting it must not take the place of the block that other tools use.
fn from_first_plain(mut blocks: Vec<Block>) -> Vec<Block> {
    let first = blocks.iter().position(|block| block.is_plain).unwrap_or(0);
    blocks.split_off(first)
}

/// Whether a line is a BEGIN boundary that was commented out. A whole bundle on one line can start
/// with a comment of its own, and is then still read.
fn is_comment(line: &str) -> bool {
    // `cat` leaves the byte order marks of later files in the middle of the text.
    let Some(comment) =
        line.trim_start_matches([' ', '\t', '\u{feff}']).strip_prefix(COMMENT_MARKS)
    else {
        return false;
    };

    let comment = comment.trim_start_matches(COMMENT_MARKS).trim_start();
    comment.starts_with(BEGIN) || comment.contains(BEGIN) && !comment.contains(END)
}

impl Block {
    /// Whether it is a certificate, which includes OpenSSL's `TRUSTED CERTIFICATE`.
    pub fn is_certificate(&self) -> bool {
        self.label.ends_with("CERTIFICATE")
    }

    /// `rest` is the text between two [`BEGIN`]s.
    fn parse(number: usize, rest: &str) -> Self {
        let (label, content) = rest.split_once(DASHES).unwrap_or_default();
        let body = content.split_once(&format!("{END}{label}{DASHES}")).map(|(body, _)| body);

        let text = match body {
            Some(body) => format!("{BEGIN}{label}{DASHES}\n{}\n{END}{label}{DASHES}\n", wrap(body)),
            None => format!("{BEGIN}{rest}\n"),
        };

        Self {
            number,
            label: label.to_owned(),
            text,
            is_complete: body.is_some(),
            is_plain: body.is_some_and(|body| body.ends_with('\n')),
        }
    }
}

/// Breaks a block's base64 body into lines of the standard length.
fn wrap(body: &str) -> String {
    // Headers, such as those of an encrypted key, need their lines.
    if body.contains(':') {
        return body.trim().to_owned();
    }

    let digits = Vec::from_iter(body.bytes().filter(|byte| !byte.is_ascii_whitespace()));
    Vec::from_iter(digits.chunks(COLUMNS).map(String::from_utf8_lossy)).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_block_wherever_it_starts_unless_it_is_commented_out() {
        let block = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
        struct Case {
            between: &'static str,
            blocks: usize,
            is_needed: bool,
        }

        for Case { between, blocks, is_needed } in [
            Case { between: "\n", blocks: 2, is_needed: false },
            Case { between: "\r\n\r\n", blocks: 2, is_needed: false },
            Case { between: "subject=CN=b\n", blocks: 2, is_needed: false },
            Case { between: "", blocks: 2, is_needed: true },
            Case { between: "\n\u{feff}", blocks: 2, is_needed: true },
            Case { between: "\n# ", blocks: 1, is_needed: false },
            Case { between: "# ", blocks: 1, is_needed: false },
            Case { between: "\n// old: ", blocks: 1, is_needed: false },
        ] {
            let text = [block, between, block].concat();
            assert_eq!(separate(&text), format!("{block}\n").repeat(blocks), "{between:?}");
            assert_eq!(needs_separating(&text), is_needed, "{between:?}");
        }
    }

    #[test]
    fn an_indented_spare_does_not_start_a_chain() {
        let block =
            |body| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let spare = block("AAAA").replace('\n', "\n  ");

        assert_eq!(chain(&spare)[0].text, block("AAAA"));
        assert_eq!(chain(&format!("{spare}\n{}", block("BBBB")))[0].text, block("BBBB"));
    }
}
