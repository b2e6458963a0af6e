//! Why an event was not appended.

use crate::hint;
use shared_contract::findings::Findings;
use std::fmt;

/// Why an event was not appended. The transaction cannot commit any more.
#[non_exhaustive]
pub enum Error {
    /// The event is invalid. Each finding names a field and the rule that it breaks, but never its
    /// value.
    Refused(Findings),
    /// An operator has frozen appends. Retry the transaction later.
    Frozen,
    /// The outbox already has this event id, or this aggregate's sequence and index.
    Exists(sqlx::Error),
    /// The database failed or could not be reached.
    Database(sqlx::Error),
}

/// The source of [`Error::Frozen`].
/// A boxed `anyhow` error hides the type of the error inside it, but not its source.
#[derive(Debug, thiserror::Error)]
#[error("temporary failure")]
struct FrozenMarker;

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Refused(findings) => return write!(f, "the event is refused: {findings}"),
            Self::Frozen => {
                "appends are frozen by an operator; retry after `countersign outbox unfreeze`"
            }
            Self::Exists(_) => {
                "duplicate event: the outbox already has this event ID, \
                 or this aggregate's sequence and event index"
            }
            Self::Database(error) => {
                let suffix = hint::setup_suffix(error);
                return write!(f, "cannot append the event: database error{suffix}");
            }
        })
    }
}

/// Includes the hint, because `expect` and `main` print an error in this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(findings) => f.debug_tuple("Refused").field(findings).finish(),
            Self::Frozen => f.write_str("Frozen"),
            Self::Exists(error) => f.debug_tuple("Exists").field(error).finish(),
            Self::Database(error) => f.debug_tuple("Database").field(error).finish(),
        }?;
        self.hint().map_or(Ok(()), |hint| write!(f, " (hint: {hint})"))
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Refused(findings) => hint::of_findings(findings).map(|hint| hint as _),
            Self::Frozen => Some(&FrozenMarker),
            Self::Exists(error) | Self::Database(error) => Some(error),
        }
    }
}

impl Error {
    /// After a common mistake, the remedy. `{:?}` and the chain of sources also show it.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Refused(findings) => hint::of_findings(findings).map(|hint| hint.0),
            Self::Database(error) => hint::of_setup(error),
            Self::Frozen | Self::Exists(_) => None,
        }
    }

    /// Whether an error is [`Self::Frozen`], or hides one.
    #[doc(hidden)]
    pub fn is_frozen(error: &dyn std::error::Error) -> bool {
        error.source().is_some_and(|source| source.is::<FrozenMarker>())
    }

    /// Fails if the caller's transaction has ended.
    /// sqlx rolls the whole transaction back if a nested `begin()` is cancelled, and later
    /// statements commit by themselves.
    pub(crate) fn require_open(is_open: bool) -> Result<(), Self> {
        let ended = "the transaction was rolled back, as happens when a nested `begin()` is cancelled; repeat it from its start";
        is_open.then_some(()).ok_or_else(|| Self::Refused(Findings(vec![ended.to_owned()])))
    }

    /// Adds the event's position in a batch to a rejection, in the words of
    /// `countersign.append_many`.
    pub(crate) fn at_index(self, index: usize) -> Self {
        self.prefixed(format!("the event at index {index} was rejected"))
    }

    /// Puts `finding` first in a rejection. Other errors are unchanged.
    pub(crate) fn prefixed(mut self, finding: String) -> Self {
        if let Self::Refused(findings) = &mut self {
            findings.0.insert(0, finding);
        }
        self
    }
}
