//! Accessors that hide whether a consumed record is a plain envelope or a [`Captured`] one.

use crate::inbox::ports::{Received, Record};
use crate::wire::{Captured, Content};
use domain_core::envelope::Envelope;
use domain_core::hashing::{Sha256Digest, envelope_sha256};
use std::borrow::Cow;

impl Record {
    /// The hash that an inbox stores for a record with this value. It equals [`Received::envelope_sha256`].
    pub fn sha256_of(value: &[u8]) -> Sha256Digest {
        Captured::unpack(value).map_or_else(|| envelope_sha256(value), |captured| captured.sha256)
    }

    /// The original headers and value, unless the value is a plain envelope.
    pub fn captured(&self) -> Option<Captured<'_>> {
        Captured::unpack(&self.value)
    }
}

impl Received {
    /// Whether the record had a null value. Its payload is then `{}`.
    pub fn is_tombstone(&self) -> bool {
        self.record
            .captured()
            .is_some_and(|captured| match captured.content {
                Content::Foreign(payload) => payload.is_empty(),
                _ => captured.value.is_none(),
            })
    }

    /// The event's envelope, whatever its wire format. `destination` is used only if the record names none.
    pub fn envelope(&self, destination: &str) -> Cow<'_, [u8]> {
        match self.record.captured().map(|captured| captured.content) {
            None => Cow::Borrowed(&self.record.value),
            Some(Content::Envelope(envelope)) => Cow::Borrowed(envelope),
            Some(_) => {
                let envelope = Envelope {
                    event_id: self.event_id.as_str(),
                    contract_id: self.contract_id.as_str(),
                    payload_version: self.payload_version.value(),
                    destination,
                    aggregate_type: self.aggregate.aggregate_type().as_str(),
                    aggregate_id: self.aggregate.id().as_str().into(),
                    sequence: self.order.sequence().value(),
                    index: self.order.index().value(),
                    occurred_at: &timestamp(self.occurred_at.epoch_millis()),
                    correlation_id: self.correlation_id.as_str(),
                    causation_id: None,
                    tenant_id: None,
                    payload: self.payload(),
                };
                Cow::Owned(envelope.write().into_bytes())
            }
        }
    }
}

/// `YYYY-MM-DDThh:mm:ss.sssZ`. The date is computed in years that start in March, so that a leap day comes last.
fn timestamp(epoch_millis: i64) -> String {
    const DAY: i64 = 86_400_000;
    const DAYS_IN_400_YEARS: i64 = 146_097;
    let (days, millis) = (
        epoch_millis.div_euclid(DAY) + 719_468,
        epoch_millis.rem_euclid(DAY),
    );
    let (era, day) = (
        days.div_euclid(DAYS_IN_400_YEARS),
        days.rem_euclid(DAYS_IN_400_YEARS),
    );
    let year = (day - day / 1_460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    format!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:03}Z",
        era * 400 + year + i64::from(month >= 10),
        (month + 2) % 12 + 1,
        day - (153 * month + 2) / 5 + 1,
        millis / 3_600_000,
        millis / 60_000 % 60,
        millis / 1_000 % 60,
        millis % 1_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_timestamps_across_leap_days() {
        for (millis, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(timestamp(millis), expected);
        }
    }
}
