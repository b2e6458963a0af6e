//! Bounded reading and decoding of files and streams. Internal to the workspace.
//!
//! Invariant: a read takes at most its limit plus one byte, and never waits indefinitely for a
//! path. Errors contain neither the path, which callers add, nor the content.
#![forbid(unsafe_code)]
#![doc(hidden)]

pub mod pem;
mod source;
#[cfg(test)]
mod tests;
mod text;

pub use text::{NotText, decode};

use encoding_rs_io::DecodeReaderBytesBuilder;
use source::Source;
use std::fs;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read};
use std::path::Path;

/// The size limit of one kind of input.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    name: &'static str,
    mebibytes: usize,
    remedy: &'static str,
    /// What to do about a file that is not text, other than saving it as UTF-8.
    conversions: &'static [&'static str],
}

macro_rules! limits {
    ($($constant:ident = ($name:literal, $mebibytes:literal, $remedy:expr $(, $conversion:expr)?),)+) => {
        $(#[doc = concat!("The limit for ", $name, ".")]
        pub const $constant: Limit = Limit {
            name: $name,
            mebibytes: $mebibytes,
            remedy: $remedy,
            conversions: &[$($conversion)?],
        };)+

        #[cfg(test)]
        const ALL: &[Limit] = &[$($constant),+];
    };
}

const WRONG_FILE: &str = "check that this is the right file";
const TO_PEM: &str = "convert a DER or PKCS #12 file to PEM, \
                      for example with `openssl x509 -inform der -in FILE`";

// `docs/reference/limits.md` has a row for each.
// Parsed JSON and TOML can take over 100 times the size of their text.
limits! {
    PROFILE = ("a profile", 2, "check the path, or split the destinations between profiles"),
    SECRET = ("a secret", 1, WRONG_FILE, TO_PEM),
    CERTIFICATES = ("a certificate or key file", 4, WRONG_FILE, TO_PEM),
    REVOCATION_LIST = ("a certificate revocation list", 64, WRONG_FILE),
    CREDENTIALS = ("a credentials file", 4, WRONG_FILE),
    KEY_SET = ("a key set", 1, WRONG_FILE),
    EVIDENCE = ("provisioning evidence", 8, WRONG_FILE),
    CONTRACT = ("a contract file", 1, WRONG_FILE),
    SCHEMA = ("a schema", 8, "remove unused definitions and examples"),
    LOCK = ("a lock file", 8, "restore it from version control, or split the contracts between profiles"),
    SAMPLES = ("the samples of a contract", 8, "use fewer or shorter samples; a few items of each array are enough"),
    RUST_SOURCE = ("a Rust source file", 4, "move the event's types to a file of their own"),
    CONNECTOR = ("a connector file", 1, "pass the JSON that registers one connector"),
    PLAN = ("an adoption plan", 8, "delete it and plan again"),
    AUDIT_LINE = ("a line of an audit export", 16, "pass the unchanged output of `audit export`"),
    OPERATION_INPUT = ("the input of an operation", 8, "pass a reference to the data instead"),
    DEMO_INPUT = ("the input of the demo", 64, "split it, and run the parts with the same --data-dir"),
    DEMO_LINE = ("a line of the demo's input", 4, "write one JSON object on each line"),
}

impl Limit {
    /// The largest accepted size.
    pub const fn bytes(self) -> usize {
        self.mebibytes << 20
    }

    /// Checks a size.
    ///
    /// # Errors
    /// [`ErrorKind::FileTooLarge`], with the limit and the remedy.
    pub fn admit(self, bytes: usize) -> io::Result<()> {
        if bytes <= self.bytes() {
            return Ok(());
        }
        let limit = self.mebibytes;
        let name = self.name;
        let remedy = self.remedy;
        let message = format!("exceeds the limit of {limit} MiB for {name}; {remedy}");
        Err(io::Error::new(ErrorKind::FileTooLarge, message))
    }

    /// Reads the bytes of a file, device or pipe to its end.
    ///
    /// # Errors
    /// Those of [`fs::read`] and [`Self::admit`], or [`ErrorKind::TimedOut`] for a pipe that
    /// delivers nothing.
    pub fn read(self, path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
        self.read_bytes(Source::open(path.as_ref())?)
    }

    /// Like [`Self::read`], for text; see [`decode`].
    ///
    /// # Errors
    /// Those of [`Self::read`], or [`ErrorKind::InvalidData`] with a [`NotText`].
    pub fn read_to_string(self, path: impl AsRef<Path>) -> io::Result<String> {
        self.read_from(Source::open(path.as_ref())?)
    }

    /// Reads the text of a stream, such as standard input, to its end. It waits as long as the
    /// stream does.
    ///
    /// # Errors
    /// Those of the stream and of [`Self::admit`], or [`ErrorKind::InvalidData`] with a
    /// [`NotText`].
    pub fn read_from(self, stream: impl Read) -> io::Result<String> {
        self.text(&self.read_bytes(stream)?, 0)
    }

    /// Streams the lines of a file of any size, each with its line break. The limit applies to each
    /// line, and the first error is the last item.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub fn lines(
        self,
        path: &Path,
    ) -> io::Result<impl Iterator<Item = io::Result<String>> + use<>> {
        // This converts UTF-16 and leaves other bytes alone, so that `decode` checks each line.
        let mut decoder = DecodeReaderBytesBuilder::new();
        let source = decoder.utf8_passthru(true).build(Source::open(path)?);

        let mut open = Some(BufReader::new(source));
        let mut lines_read = 0;
        Ok(std::iter::from_fn(move || {
            let mut line = Vec::new();
            let mut limited = open.as_mut()?.take(self.bytes() as u64 + 1);
            let line = match limited.read_until(b'\n', &mut line) {
                Ok(0) => return None,
                read => read
                    .and_then(|bytes| self.admit(bytes))
                    .and_then(|()| self.text(&line, lines_read)),
            };

            lines_read += 1;
            if line.is_err() {
                open = None;
            }
            Some(line)
        }))
    }

    /// Checks a file that a library opens by itself, without consuming it.
    /// A missing file is left to that library.
    ///
    /// # Errors
    /// The file is too large, or it is a pipe or a device other than `/dev/null`, whose size cannot
    /// be known.
    pub fn check(self, path: &Path) -> io::Result<()> {
        match fs::metadata(path) {
            Ok(file) if file.is_file() => self.admit(file.len().try_into().unwrap_or(usize::MAX)),
            Ok(file) if !file.is_dir() && path != Path::new("/dev/null") => Err(io::Error::new(
                ErrorKind::InvalidInput,
                "is a pipe or a device; use a regular file",
            )),
            _ => Ok(()),
        }
    }

    fn read_bytes(self, stream: impl Read) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        stream.take(self.bytes() as u64 + 1).read_to_end(&mut bytes)?;
        self.admit(bytes.len()).map(|()| bytes)
    }

    /// Decodes the part of a file that follows `lines_before` lines.
    fn text(self, bytes: &[u8], lines_before: usize) -> io::Result<String> {
        let text = decode(bytes).map_err(|mut error| {
            error.line += lines_before;
            error.remedies = self.conversions;
            error
        })?;

        // UTF-16 can grow when it is decoded.
        self.admit(text.len()).map(|()| text.into_owned())
    }
}

/// Whether an error is a refusal of a file's size, pace or encoding, as opposed to a missing or
/// unreadable file.
pub fn is_refusal(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::TimedOut | ErrorKind::InvalidData)
}
