//! Alters one payload value at a time and checks the validation result.

use super::*;
use crate::pde::{Ascii, Encoder, Integer};
use crate::record::Payload;
use crate::schema::Error;

const OWNER: &str = "AssetOwnerRegistered";
const FORMAT: &str = "JournalFormatVersionChanged";

/// Validates a fact of which one value is written by `write`, or follows the last one.
fn altered(event_type: &str, index: usize, write: impl Fn(&mut Encoder)) -> Result<(), Error> {
    let payload = Payload::encode(|values| {
        for position in 1..=8 {
            if position == index {
                write(values);
                continue;
            }

            match (position, event_type) {
                (1, _) => values.integer(Some(Integer::from(-1_i64))),
                (2, _) => values.integer(Some(Integer::from(2_u64))),
                (3, _) => values.utf8(None),
                (4, _) => values.bytes(None),
                (5, OWNER) => values.bytes(Some(&[7; 16])),
                (5, FORMAT) => values.integer(Some(Integer::from(1_u64))),
                (6, OWNER) => values.ascii(Ascii::new("LEGAL_PERSON")),
                (7, OWNER) => values.utf8(Some("a name")),
                _ => continue,
            };
        }
    });
    registry().validate(event_type, 1, payload.expect("canonical").as_bytes())
}

fn number(value: i64) -> impl Fn(&mut Encoder) {
    move |values| _ = values.integer(Some(Integer::from(value)))
}

fn refused(result: Result<(), Error>) -> &'static str {
    match result {
        Err(Error::Field { name, .. } | Error::Instant { name, .. }) => name,
        other => panic!("not refused for a value: {other:?}"),
    }
}

#[test]
fn validates_the_ranges_of_common_values() {
    for event in [OWNER, FORMAT] {
        assert_eq!(altered(event, 9, |_| ()), Ok(()), "unaltered");
        for seconds in [-31_557_014_167_219_200, 31_556_889_864_403_199] {
            assert_eq!(altered(event, 1, number(seconds)), Ok(()));
        }

        for seconds in [-31_557_014_167_219_201, 31_556_889_864_403_200] {
            assert_eq!(refused(altered(event, 1, number(seconds))), "occurredAt");
        }
        assert_eq!(altered(event, 2, number(999_999_999)), Ok(()));

        for nanos in [-1, 1_000_000_000, i64::MAX] {
            assert_eq!(refused(altered(event, 2, number(nanos))), "occurredAt");
        }

        // A null must have its field's type.
        assert_eq!(refused(altered(event, 3, |e| _ = e.ascii(None))), "note");
        assert_eq!(refused(altered(event, 3, |e| _ = e.bytes(None))), "note");

        let id = |bytes: &'static [u8]| altered(event, 4, move |e| _ = e.bytes(Some(bytes)));
        assert_eq!(id(&[0; 16]), Ok(()));
        for wrong in [id(&[0; 15]), id(&[0; 17]), id(&[])] {
            assert_eq!(refused(wrong), "correlationId");
        }
        assert_eq!(refused(altered(event, 4, |e| _ = e.utf8(None))), "correlationId");
    }
}

#[test]
fn validates_the_owner_id_type_and_name() {
    let id = |value: Option<&'static [u8]>| altered(OWNER, 5, move |e| _ = e.bytes(value));
    for wrong in [id(None), id(Some(&[0; 15])), id(Some(&[0; 17]))] {
        assert_eq!(refused(wrong), "assetOwnerId");
    }

    let kind = |name| altered(OWNER, 6, move |e| _ = e.ascii(Ascii::new(name)));
    assert_eq!(kind("NATURAL_PERSON"), Ok(()));
    for wrong in ["", "natural_person", "NATURAL_PERSON ", "PERSON", "0"] {
        assert_eq!(refused(kind(wrong)), "assetOwnerType", "{wrong:?}");
    }

    let as_utf8 = altered(OWNER, 6, |e| _ = e.utf8(Some("LEGAL_PERSON")));
    assert_eq!(refused(as_utf8), "assetOwnerType");
    assert_eq!(refused(altered(OWNER, 6, number(0))), "assetOwnerType");
    assert_eq!(refused(altered(OWNER, 7, |e| _ = e.utf8(None))), "name");
    assert_eq!(refused(altered(OWNER, 7, |_| ())), "name");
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
        let refused = refused(altered(FORMAT, 5, number(target)));
        assert_eq!(refused, "targetVersion");
    }
    let null = altered(FORMAT, 5, |e| _ = e.integer(None));
    assert_eq!(refused(null), "targetVersion");
    assert_eq!(altered(FORMAT, 5, number(2)), Err(Error::UnsupportedFormat { target: 2 }));
}
