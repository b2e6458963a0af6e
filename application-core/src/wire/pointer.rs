//! JSON pointers (RFC 6901) to scalars in a payload.
//!
//! Invariant: a number keeps its text, so it is never rounded.

use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

/// A pointer to a value below the document's root.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pointer(String);

/// The value is an object, an array or a string with invalid Unicode.
#[derive(Debug)]
pub struct NotScalar;

impl Pointer {
    /// Parses a pointer such as `/shipping/region`.
    pub fn parse(text: &str) -> Option<Self> {
        let mut escapes = text.split('~').skip(1);
        (text.starts_with('/') && escapes.all(|rest| rest.starts_with(['0', '1'])))
            .then(|| Self(text.to_owned()))
    }

    /// The text of the string, number or boolean, or `None` if it is absent or null.
    pub fn scalar_in(&self, document: &str) -> Result<Option<String>, NotScalar> {
        match self.0.split('/').skip(1).try_fold(document, child) {
            None | Some("null") => Ok(None),
            Some(json) if json.starts_with(['"', '{', '[']) => {
                serde_json::from_str(json).map_err(|_| NotScalar)
            }
            Some(json) => Ok(Some(json.to_owned())),
        }
    }
}

/// The JSON text of the member or array element that one pointer token names.
fn child<'a>(json: &'a str, token: &str) -> Option<&'a str> {
    if let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(json) {
        return Some(members.get(&token.replace("~1", "/").replace("~0", "~"))?.get());
    }
    let index = token.parse::<usize>().ok().filter(|index| index.to_string() == token)?;
    Some(serde_json::from_str::<Vec<&RawValue>>(json).ok()?.get(index)?.get())
}

impl fmt::Display for Pointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
