//! Collects the changes and warnings that `contracts add` reports about a schema, merging equal
//! ones into one line.

use std::collections::BTreeMap;

/// The JSON pointers to which each note applies.
#[derive(Default)]
pub(super) struct Notes(BTreeMap<String, Vec<String>>);

impl Notes {
    /// Adds a note about the JSON pointer `at`.
    pub(super) fn add(&mut self, at: &str, note: impl Into<String>) {
        let place = if at.is_empty() { "top level" } else { at };
        let places = self.0.entry(note.into()).or_default();
        places.push(place.to_owned());
    }

    /// `PLACE, PLACE: NOTE` for each note.
    pub(super) fn lines(self) -> Vec<String> {
        let line = |(note, places): (String, Vec<String>)| format!("{}: {note}", places.join(", "));
        self.0.into_iter().map(line).collect()
    }
}
