//! Tests the schemas of the journal's built-in events, its *facts*. A payload is a list of values
//! without keys, so each test replaces the value at one position and checks the validation result.

use super::*;
use crate::pde::{Ascii, Encoder, Integer};
use crate::record::Payload;
use crate::schema::Error;

const OWNER: &str = "AssetOwnerRegistered";
const FORMAT: &str = "JournalFormatVersionChanged";

// The positions of the values that every fact starts with.
const SECONDS: usize = 1;
const NANOS: usize = 2;
const NOTE: usize = 3;
const CORRELATION_ID: usize = 4;
// The further values of `OWNER`, and that of `FORMAT`.
const OWNER_ID: usize = 5;
const OWNER_TYPE: usize = 6;
const OWNER_NAME: usize = 7;
const TARGET_VERSION: usize = 5;
/// The position after the longest payload's last value.
const FIRST_UNUSED: usize = 8;
/// A position that `altered` never reaches.
const NO_POSITION: usize = 9;

/// Validates a correct payload in which `write` supplies the value at position `index`. If that
/// position follows the last value, the payload gains one.
fn altered(event_type: &str, index: usize, write: impl Fn(&mut Encoder)) -> Result<(), Error> {
    let payload = Payload::encode(|values| {
        for position in 1..=FIRST_UNUSED {
            if position == index {
                write(values);
                continue;
            }

            match (position, event_type) {
                (SECONDS, _) => values.integer(Some(Integer::from(-1_i64))),
                (NANOS, _) => values.integer(Some(Integer::from(2_u64))),
                (NOTE, _) => values.utf8(None),
                (CORRELATION_ID, _) => values.bytes(None),
                (OWNER_ID, OWNER) => values.bytes(Some(&[7; 16])),
                (TARGET_VERSION, FORMAT) => values.integer(Some(Integer::from(1_u64))),
                (OWNER_TYPE, OWNER) => values.ascii(Ascii::new("LEGAL_PERSON")),
                (OWNER_NAME, OWNER) => values.utf8(Some("a name")),
                _ => continue,
            };
        }
    });
    registry().validate(event_type, 1, payload.expect("canonical").as_bytes())
}

fn number(value: i64) -> impl Fn(&mut Encoder) {
    move |values| _ = values.integer(Some(Integer::from(value)))
}

/// The name of the field for which validation failed.
fn refused(result: Result<(), Error>) -> &'static str {
    match result {
        Err(Error::Field { name, .. } | Error::Instant { name, .. }) => name,
        other => panic!("not refused for a value: {other:?}"),
    }
}

#[test]
fn validates_the_ranges_of_common_values() {
    for event in [OWNER, FORMAT] {
        assert_eq!(altered(event, NO_POSITION, |_| ()), Ok(()), "unaltered");

        // The earliest and the latest timestamp, and then one second beyond each.
        for seconds in [-31_557_014_167_219_200, 31_556_889_864_403_199] {
            assert_eq!(altered(event, SECONDS, number(seconds)), Ok(()));
        }

        for seconds in [-31_557_014_167_219_201, 31_556_889_864_403_200] {
            assert_eq!(refused(altered(event, SECONDS, number(seconds))), "occurredAt");
        }
        assert_eq!(altered(event, NANOS, number(999_999_999)), Ok(()));

        for nanos in [-1, 1_000_000_000, i64::MAX] {
            assert_eq!(refused(altered(event, NANOS, number(nanos))), "occurredAt");
        }

        // A null must have its field's type.
        assert_eq!(refused(altered(event, NOTE, |e| _ = e.ascii(None))), "note");
        assert_eq!(refused(altered(event, NOTE, |e| _ = e.bytes(None))), "note");

        let id = |bytes: &'static [u8]| {
            altered(event, CORRELATION_ID, move |e| _ = e.bytes(Some(bytes)))
        };
        assert_eq!(id(&[0; 16]), Ok(()));
        for wrong in [id(&[0; 15]), id(&[0; 17]), id(&[])] {
            assert_eq!(refused(wrong), "correlationId");
        }
        assert_eq!(refused(altered(event, CORRELATION_ID, |e| _ = e.utf8(None))), "correlationId");
    }
}

#[test]
fn validates_the_owner_id_type_and_name() {
    let id = |value: Option<&'static [u8]>| altered(OWNER, OWNER_ID, move |e| _ = e.bytes(value));
    for wrong in [id(None), id(Some(&[0; 15])), id(Some(&[0; 17]))] {
        assert_eq!(refused(wrong), "assetOwnerId");
    }

    let kind = |name| altered(OWNER, OWNER_TYPE, move |e| _ = e.ascii(Ascii::new(name)));
    assert_eq!(kind("NATURAL_PERSON"), Ok(()));
    for wrong in ["", "natural_person", "NATURAL_PERSON ", "PERSON", "0"] {
        assert_eq!(refused(kind(wrong)), "assetOwnerType", "{wrong:?}");
    }

    let as_utf8 = altered(OWNER, OWNER_TYPE, |e| _ = e.utf8(Some("LEGAL_PERSON")));
    assert_eq!(refused(as_utf8), "assetOwnerType");
    assert_eq!(refused(altered(OWNER, OWNER_TYPE, number(0))), "assetOwnerType");
    assert_eq!(refused(altered(OWNER, OWNER_NAME, |e| _ = e.utf8(None))), "name");
    assert_eq!(refused(altered(OWNER, OWNER_NAME, |_| ())), "name");
}

#[test]
fn an_extra_payload_value_is_refused() {
    for (event, expected) in [(OWNER, 7), (FORMAT, 5)] {
        let extra = altered(event, expected + 1, |e| _ = e.boolean(None));
        assert_eq!(extra, Err(Error::ExtraValue { expected }));
    }
}

#[test]
fn a_format_is_positive_and_only_the_first_is_supported() {
    for target in [i64::MIN, -1, 0] {
        let refused = refused(altered(FORMAT, TARGET_VERSION, number(target)));
        assert_eq!(refused, "targetVersion");
    }
    let null = altered(FORMAT, TARGET_VERSION, |e| _ = e.integer(None));
    assert_eq!(refused(null), "targetVersion");
    assert_eq!(
        altered(FORMAT, TARGET_VERSION, number(2)),
        Err(Error::UnsupportedFormat { target: 2 })
    );
}
