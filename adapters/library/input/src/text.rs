//! Decodes the bytes of every text file.
//!
//! Invariant: text is UTF-8, unless a byte order mark says that it is UTF-16. The mark is not part
//! of the text, and no encoding is guessed.

use std::borrow::Cow;
use std::fmt;
use std::io;

/// Bytes that are not text. The message has the line and the remedy, and none of the content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotText {
    /// The line of the first invalid byte, from 1.
    pub(crate) line: usize,
    has_nul: bool,
    /// More remedies, for this kind of file.
    pub(crate) remedies: &'static [&'static str],
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let problem = if self.has_nul {
            "has a NUL byte, as binary data and UTF-16 without a byte order mark do"
        } else {
            "is not valid UTF-8"
        };
        write!(f, "line {} {problem}; save the file as UTF-8", self.line)?;
        self.remedies.iter().try_for_each(|remedy| write!(f, ", or {remedy}"))
    }
}

impl std::error::Error for NotText {}

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text that `bytes` encode.
///
/// # Errors
/// The bytes are malformed, or the text has a NUL. UTF-16 without a byte order mark is often valid
/// UTF-8, and its NULs are all that keeps it from being misread.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);

    let nul = text.find('\0');
    let malformed = is_malformed.then(|| text.find(char::REPLACEMENT_CHARACTER).unwrap_or(0));
    match nul.or(malformed) {
        None => Ok(text),
        Some(position) => Err(NotText {
            line: text[..position].matches('\n').count() + 1,
            has_nul: nul.is_some(),
            remedies: &[],
        }),
    }
}
