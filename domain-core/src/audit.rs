//! The audit log as a hash chain: each row's hash, its seal, covers the previous row's.
//!
//! Invariant: deleting, changing or inserting a row either breaks the chain or changes every later
//! hash. A comparison with an earlier export therefore detects tampering, even by a database
//! administrator.

use crate::hashing::{CanonicalHasher, Sha256Digest};
use crate::instant::DatabaseInstant;

/// Domain separation of the seals.
const DOMAIN: &str = "countersign.audit.v1";

/// The content of an audit row.
/// An entry that is not an operator action, such as a denial, has no reason.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditEntry {
    /// The principal.
    pub operator: String,
    /// The permission that allowed it.
    pub permission: Option<String>,
    /// The deployment's code for the reason.
    pub reason_code: Option<String>,
    /// The reason as free text.
    pub reason: Option<String>,
    /// The incident or change it belongs to.
    pub reference: Option<String>,
    /// The approval of a destructive action.
    pub approval: Option<String>,
    /// The command's id.
    pub command: Option<String>,
    /// The action's name.
    pub act: String,
    /// The action's target: an event id, a record key, a destination or the outbox.
    pub subject: String,
    /// The previous state and the outcome, as a JSON object.
    pub details: String,
}

/// An entry with its position in the chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditRow {
    /// The row number, consecutive from 1.
    pub number: i64,
    /// The time of the action, by the store's clock.
    pub acted_at: DatabaseInstant,
    /// The content.
    pub entry: AuditEntry,
    /// The stored hash.
    pub seal: Sha256Digest,
}

/// Why an export fails verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AuditError {
    /// This row is missing or out of order.
    #[error(
        "audit row {0} is missing or out of order: the log is incomplete or was altered; compare it with an earlier export"
    )]
    Missing(i64),
    /// This row or an earlier one was changed after it was hashed.
    #[error("audit row {0} does not match its hash; this row or an earlier one was changed")]
    Seal(i64),
    /// This row differs from the older export's.
    #[error("audit row {0} differs from the same row in the older export")]
    Differs(i64),
}

impl AuditRow {
    /// Builds the row that follows `before`, or the first row if that is `None`.
    pub fn after(before: Option<&Self>, acted_at: DatabaseInstant, entry: AuditEntry) -> Self {
        let mut row = Self {
            number: before.map_or(1, |before| before.number + 1),
            acted_at,
            entry,
            seal: Sha256Digest::of(b""),
        };
        row.seal = row.sealed_after(before.map(|before| &before.seal));
        row
    }

    /// The seal that this row must have after the previous row's.
    fn sealed_after(&self, before: Option<&Sha256Digest>) -> Sha256Digest {
        let before = before.map_or(&[][..], |before| before.as_bytes());
        let number = self.number.to_string();
        let acted_at = self.acted_at.epoch_micros().to_string();

        let entry = &self.entry;
        let texts = [
            Some(&number),
            Some(&acted_at),
            Some(&entry.operator),
            entry.permission.as_ref(),
            entry.reason_code.as_ref(),
            entry.reason.as_ref(),
            entry.reference.as_ref(),
            entry.approval.as_ref(),
            entry.command.as_ref(),
            Some(&entry.act),
            Some(&entry.subject),
            Some(&entry.details),
        ];

        let sealed = CanonicalHasher::new(DOMAIN).part(before);
        let sealed = texts
            .into_iter()
            .fold(sealed, |sealed, text| sealed.part(text.map_or(&[], |text| text.as_bytes())));
        sealed.finish()
    }
}

/// Verifies an export from its first row: the chain must be intact and contain every row of an
/// older export.
#[derive(Debug, Default)]
pub struct AuditCheck {
    /// The number and seal of the last verified row.
    last: Option<(i64, Sha256Digest)>,
}

impl AuditCheck {
    /// Verifies the next row. `older` is the older export's next row, if it has one.
    ///
    /// # Errors
    /// [`AuditError`] with the number of the first invalid row.
    pub fn next(&mut self, row: &AuditRow, older: Option<&AuditRow>) -> Result<(), AuditError> {
        let number = self.last.map_or(1, |(number, _)| number + 1);
        if row.number != number {
            return Err(AuditError::Missing(number));
        }

        let before = self.last.as_ref().map(|(_, seal)| seal);
        if row.sealed_after(before) != row.seal {
            return Err(AuditError::Seal(number));
        }
        if older.is_some_and(|older| older != row) {
            return Err(AuditError::Differs(number));
        }

        self.last = Some((number, row.seal));
        Ok(())
    }

    /// Finishes the check and returns the row count. The older export must have no rows left.
    ///
    /// # Errors
    /// [`AuditError::Missing`] with the older export's next row.
    pub fn end(self, older: Option<&AuditRow>) -> Result<i64, AuditError> {
        match older {
            Some(older) => Err(AuditError::Missing(older.number)),
            None => Ok(self.last.map_or(0, |(number, _)| number)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A valid log with one row for each reason.
    fn chain(reasons: &[&str]) -> Vec<AuditRow> {
        let mut rows: Vec<AuditRow> = Vec::new();
        for reason in reasons {
            let entry = AuditEntry {
                operator: "ada".to_owned(),
                reason: Some((*reason).to_owned()),
                act: "hold".to_owned(),
                ..AuditEntry::default()
            };
            let acted_at = DatabaseInstant::from_epoch_micros(7);
            rows.push(AuditRow::after(rows.last(), acted_at, entry));
        }
        rows
    }

    /// Verifies the export `new` against the earlier export `old`, and returns its row count.
    fn verify(old: &[AuditRow], new: &[AuditRow]) -> Result<i64, AuditError> {
        let mut check = AuditCheck::default();
        let mut old = old.iter();
        for row in new {
            check.next(row, old.next())?;
        }
        check.end(old.next())
    }

    #[test]
    fn a_later_export_extends_an_earlier_one() {
        let rows = chain(&["a", "b", "c"]);
        assert_eq!(verify(&rows[..2], &rows), Ok(3));
        assert_eq!(verify(&[], &rows), Ok(3));
        assert_eq!(verify(&rows, &rows[..2]), Err(AuditError::Missing(3)));
        assert_eq!(verify(&[], &[]), Ok(0));
    }

    #[test]
    fn detects_tampering() {
        let rows = chain(&["a", "b", "c"]);
        let mut missing = rows.clone();
        missing.remove(1);
        assert_eq!(verify(&[], &missing), Err(AuditError::Missing(2)));

        // Renumbering the next row to hide the gap breaks its seal.
        missing[1].number = 2;
        assert_eq!(verify(&[], &missing), Err(AuditError::Seal(2)));

        let mut changed = rows.clone();
        changed[0].entry.reason = Some("x".to_owned());
        assert_eq!(verify(&[], &changed), Err(AuditError::Seal(1)));

        // An older export reveals that the whole chain was sealed again.
        let forged = chain(&["a", "x", "c"]);
        assert_eq!(verify(&[], &forged), Ok(3));
        assert_eq!(verify(&rows, &forged), Err(AuditError::Differs(2)));
    }
}
