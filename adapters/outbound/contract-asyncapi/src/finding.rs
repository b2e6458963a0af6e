//! Rule violations in a bundle of AsyncAPI contracts, and their locations. The rules are checked
//! in *phases*, each of which collects its own findings.
//!
//! Invariant: a finding names a file and a JSON pointer. Its line and column are those of the
//! pointer's deepest prefix that exists in the file.

use crate::code::Code;
use crate::strict;
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

/// Further findings of a phase are dropped.
const MAX_FINDINGS: usize = 2_000;
/// Longer pointers and messages are cut, in bytes.
const LONGEST_TEXT: usize = 2_000;

/// One rule violation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// Path inside the bundle.
    pub file: String,
    /// First line is 1; 0 if the finding is about the whole file.
    pub line: usize,
    /// First column is 1, in characters.
    pub column: usize,
    /// The broken rule.
    pub code: Code,
    /// RFC 6901; empty for the whole document.
    pub pointer: String,
    /// The problem and its fix.
    pub message: String,
}

/// Collects the findings of a phase.
#[derive(Debug, Default)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    /// Adds a finding at a JSON pointer. Its line stays 0 until [`Self::located`] looks it up.
    pub(crate) fn add(
        &mut self,
        code: Code,
        (file, pointer): (&str, impl Into<String>),
        message: impl Into<String>,
    ) {
        if self.0.len() == MAX_FINDINGS {
            return;
        }

        // Keep a malicious name from sending control sequences to the terminal.
        let sanitized = |text: &str| {
            let kept = &text[..text.floor_char_boundary(LONGEST_TEXT)];
            kept.replace(char::is_control, "\u{fffd}")
        };

        self.0.push(Finding {
            file: sanitized(file),
            line: 0,
            column: 0,
            code,
            pointer: sanitized(&pointer.into()),
            message: sanitized(&message.into()),
        });
    }

    /// Adds a parser's error, which has a line and column instead of a pointer.
    pub(crate) fn add_at(&mut self, code: Code, file: &str, refusal: strict::Refusal) {
        let index = self.0.len();
        self.add(code, (file, ""), refusal.reason);
        if let Some(finding) = self.0.get_mut(index) {
            (finding.line, finding.column) = refusal.place;
        }
    }

    pub(crate) fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds lines and columns from the files' text, and sorts by location.
    pub(crate) fn located<'a>(
        mut self,
        text: impl Fn(&str) -> Option<Cow<'a, str>>,
    ) -> Vec<Finding> {
        // If a pointer does not exist, use the location of its nearest ancestor.
        let with_ancestors = |pointer: &str| {
            let ends: Vec<usize> = pointer.match_indices('/').map(|(end, _)| end).collect();
            let parents = ends.into_iter().rev().map(|end| pointer[..end].to_owned());
            std::iter::once(pointer.to_owned()).chain(parents).collect::<Vec<_>>()
        };

        let mut files: BTreeMap<String, strict::Places> = BTreeMap::new();
        for finding in self.0.iter().filter(|finding| finding.line == 0) {
            let places = files.entry(finding.file.clone()).or_default();
            places.extend(
                with_ancestors(&finding.pointer).into_iter().map(|pointer| (pointer, None)),
            );
        }

        for (file, places) in &mut files {
            if let Some(text) = text(file) {
                strict::locate(&text, places);
            }
        }

        for finding in self.0.iter_mut().filter(|finding| finding.line == 0) {
            let places = &files[&finding.file];
            let place = with_ancestors(&finding.pointer).iter().find_map(|pointer| places[pointer]);
            (finding.line, finding.column) = place.unwrap_or_default();
        }

        self.0.sort();
        self.0.dedup();
        self.0
    }
}

/// The format of `--json` output.
impl Serialize for Finding {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct as _;
        let mut object = serializer.serialize_struct("Finding", 6)?;
        object.serialize_field("code", self.code.as_str())?;
        object.serialize_field("file", &self.file)?;
        object.serialize_field("line", &self.line)?;
        object.serialize_field("column", &self.column)?;
        object.serialize_field("pointer", &self.pointer)?;
        object.serialize_field("message", &self.message)?;
        object.end()
    }
}

/// The format that compilers use, so that editors can jump to the location.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.file)?;
        if self.line > 0 {
            write!(f, ":{}:{}", self.line, self.column)?;
        }
        write!(f, ": {}", self.code)?;
        if !self.pointer.is_empty() {
            write!(f, " at {}", self.pointer)?;
        }
        write!(f, "\n  {}", self.message)
    }
}
