//! Encodes and decodes the metadata with which each fact (a domain event in a journal) begins.
//!
//! ```text
//! 1 occurredAt seconds   integer, −31557014167219200..=31556889864403199
//! 2 occurredAt nanos     integer, 0..=999999999
//! 3 note                 UTF-8 or its null
//! 4 correlationId        BYTES of 16, or their null
//! ```
//!
//! Invariant: these are the first four values of every fact, in this order.

use domain_core::instant::OccurredAt;
use uuid::Uuid;

use crate::pde::{Encoder, Integer};
use crate::schema::{Error, Fields};

/// A fact's timestamp, note and correlation ID.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Occurrence {
    /// The domain's own time. It does not order the journal.
    pub occurred_at: OccurredAt,
    /// A free-text note.
    pub note: Option<String>,
    /// Groups the independently meaningful facts of one workflow.
    pub correlation_id: Option<Uuid>,
}

impl Occurrence {
    /// At this time, without a note or correlation.
    pub fn at(occurred_at: OccurredAt) -> Occurrence {
        Occurrence { occurred_at, note: None, correlation_id: None }
    }

    pub(crate) fn encode(&self, values: &mut Encoder) {
        let nanos = u64::from(self.occurred_at.nanos());
        values
            .integer(Some(Integer::from(self.occurred_at.seconds())))
            .integer(Some(Integer::from(nanos)))
            .utf8(self.note.as_deref())
            .bytes(self.correlation_id.as_ref().map(|id| &id.as_bytes()[..]));
    }

    pub(crate) fn decode(payload: &mut Fields<'_>) -> Result<Occurrence, Error> {
        Ok(Occurrence {
            occurred_at: payload.instant("occurredAt")?,
            note: payload.optional_utf8("note")?.map(str::to_owned),
            correlation_id: payload.optional_uuid("correlationId")?,
        })
    }
}
