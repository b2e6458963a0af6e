//! Accessors for consumed records in either form: a plain envelope, or another format packed as a
//! [`Captured`] value. Packing keeps a record's original headers and value together with their
//! decoded content. `Content::Foreign` is the payload of another producer's record, which names no
//! contract. The consumer *derives* an event id for such a record if it has none.

use crate::inbox::ports::{Received, Record};
use crate::wire::{Captured, Content, ORIGIN_HEADER, TWIN_HASH_HEADER, metadata};
use domain_core::envelope::Envelope;
use domain_core::hashing::{Sha256Digest, envelope_sha256};
use domain_core::inbox::{Trouble, TroubleClass};
use std::borrow::Cow;
use std::collections::BTreeMap;

impl Record {
    /// The hash that an inbox stores for a record with this value. It equals
    /// [`Received::envelope_sha256`].
    pub fn sha256_of(value: &[u8]) -> Sha256Digest {
        Captured::unpack(value).map_or_else(|| envelope_sha256(value), |captured| captured.sha256)
    }

    /// The original headers and value, unless the value is a plain envelope.
    pub fn captured(&self) -> Option<Captured<'_>> {
        Captured::unpack(&self.value)
    }

    /// A hash that distinguishes twins: records with the same value and derived id, but another key
    /// or event type. Two hashes are comparable only if their first four bytes, which stand for the
    /// configured type header, are equal.
    pub fn twin_hash(&self) -> Option<&[u8]> {
        self.captured()?.header(TWIN_HASH_HEADER)
    }
}

impl Received {
    /// The value of a Kafka header, whose name may be in any ASCII case. A record in the `envelope`
    /// format keeps its headers only if the consumer lists them with `Mapping::forward_header`.
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.record.captured()?.header_in_any_case(name)
    }

    /// The attributes of a `CloudEvent` by name, such as `source`, including its extensions.
    /// Any other record has none.
    pub fn cloud_event_attributes(&self) -> BTreeMap<String, String> {
        self.record.captured().map(|captured| captured.cloud_event_attributes()).unwrap_or_default()
    }

    /// The full name of the payload's Avro record or Protobuf message, or the title of its
    /// registered JSON Schema.
    pub fn schema_type(&self) -> Option<&str> {
        self.record.captured()?.schema_type()
    }

    /// Whether the record had a null value. Its payload is then `{}`.
    pub fn is_tombstone(&self) -> bool {
        self.record.captured().is_some_and(|captured| match captured.content {
            Content::Foreign(payload) => payload.is_empty(),
            _ => captured.value.is_none(),
        })
    }

    /// Whether the event's id stands for its position in this topic, so that no record at another
    /// offset has it.
    pub fn has_offset_id(&self) -> bool {
        let record = &self.record;
        let id = self.event_id.as_str();
        let position = format!("/{}/{}", record.partition, record.offset);

        // The origin ends with the partition and offset at which the record was first read. An id
        // that stands for that position is the origin itself, or its hash.
        let origin = record.captured().and_then(|record| record.header(ORIGIN_HEADER));
        origin.is_some_and(|origin| {
            origin.ends_with(position.as_bytes())
                && (id.as_bytes() == origin || id == Sha256Digest::of(origin).to_hex())
        })
    }

    /// Why the event is held when its id belongs to an event with other content.
    pub fn collision(&self) -> Trouble {
        let mut reason =
            "an event with the same id but different content was already applied".to_owned();
        let is_foreign_with_id_header = self.record.captured().is_some_and(|captured| {
            matches!(captured.content, Content::Foreign(_))
                && captured.header(metadata::ID.header).is_some()
        });
        if is_foreign_with_id_header {
            reason += ". If the `id` header names an entity and not an event, set the subscription's `id` and \
                       `id-header = \"ignore\"`, and retry the record";
        } else if self.record.twin_hash().is_some() {
            reason += ". The content includes the record's key and event type";
        }
        Trouble::new(TroubleClass::IdentityCollision, reason)
    }

    /// The event's envelope, whatever its wire format.
    /// `destination` is used only if the record names none.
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

/// `YYYY-MM-DDThh:mm:ss.sssZ`.
/// The date comes from Howard Hinnant's algorithm `civil_from_days`. Its years start in March, so
/// that a leap day comes last, and five of their months always have 153 days.
fn timestamp(epoch_millis: i64) -> String {
    const DAY: i64 = 86_400_000;
    const DAYS_IN_400_YEARS: i64 = 146_097;
    const DAYS_FROM_MARCH_OF_YEAR_0_TO_1970: i64 = 719_468;
    let days = epoch_millis.div_euclid(DAY) + DAYS_FROM_MARCH_OF_YEAR_0_TO_1970;
    let millis = epoch_millis.rem_euclid(DAY);
    let era = days.div_euclid(DAYS_IN_400_YEARS);
    let day_of_era = days.rem_euclid(DAYS_IN_400_YEARS);

    // Without the leap days of every 4, 100 and 400 years, each year has 365 days.
    let leap_days = day_of_era / 1_460 - day_of_era / 36_524 + day_of_era / 146_096;
    let year_of_era = (day_of_era - leap_days) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let months_since_march = (5 * day_of_year + 2) / 153;

    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
    let month = (months_since_march + 2) % 12 + 1;
    let year_of_march = era * 400 + year_of_era;
    let year = if month <= 2 { year_of_march + 1 } else { year_of_march };

    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:03}Z",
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
