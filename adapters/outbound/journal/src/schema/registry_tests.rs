//! Tests that the codec registry reads every stored version of an event, writes the newest, and
//! rejects conflicts.

use domain_core::instant::OccurredAt;

use super::*;
use crate::pde::{Encoder, Integer};

/// A tree was measured. Version 1 wrote whole metres and no kind; today it is centimetres.
#[derive(Debug, PartialEq, Eq)]
struct TreeMeasured {
    centimetres: i64,
    kind: Option<String>,
}

/// Another event, which no codec writes under this name.
#[derive(Debug)]
struct TreeFelled;

struct MetresV1;
struct CentimetresV2;

static EVENT_TYPE: EventType = EventType::literal("TreeMeasured");

impl Event for TreeMeasured {
    fn occurred_at(&self) -> OccurredAt {
        OccurredAt::from_epoch_millis(0).expect("in range")
    }
}

impl Event for TreeFelled {
    fn occurred_at(&self) -> OccurredAt {
        OccurredAt::from_epoch_millis(0).expect("in range")
    }
}

impl Codec for MetresV1 {
    type Event = TreeMeasured;

    fn event_type(&self) -> &EventType {
        &EVENT_TYPE
    }

    fn version(&self) -> EventVersion {
        EventVersion::ONE
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<TreeMeasured, Error> {
        let metres = payload.signed("metres")?;
        payload.finish()?;
        let centimetres = metres
            .checked_mul(100)
            .ok_or(Error::Field { name: "metres", expected: "the height of a tree" })?;
        Ok(TreeMeasured { centimetres, kind: None })
    }
}

impl Codec for CentimetresV2 {
    type Event = TreeMeasured;

    fn event_type(&self) -> &EventType {
        &EVENT_TYPE
    }

    fn version(&self) -> EventVersion {
        EventVersion::new(2).expect("not 0")
    }

    fn decode(&self, mut payload: Fields<'_>) -> Result<TreeMeasured, Error> {
        let centimetres = payload.signed("centimetres")?;
        let kind = payload.optional_utf8("kind")?.map(str::to_owned);
        payload.finish()?;
        Ok(TreeMeasured { centimetres, kind })
    }
}

impl WritingCodec for CentimetresV2 {
    fn encode(&self, event: &TreeMeasured, values: &mut Encoder) {
        values.integer(Some(Integer::from(event.centimetres))).utf8(event.kind.as_deref());
    }
}

fn registry() -> Registry {
    Registry::new([Entry::reading(MetresV1), Entry::writing(CentimetresV2)])
        .expect("two versions of one event")
}

fn measured(payload: &Payload, version: u32) -> TreeMeasured {
    let decoded = registry().decode("TreeMeasured", version, payload.as_bytes()).expect("known");
    let event = decoded.downcast_ref::<TreeMeasured>().expect("the event");
    TreeMeasured { centimetres: event.centimetres, kind: event.kind.clone() }
}

#[test]
fn reads_every_version_and_writes_the_newest() {
    let historical = Payload::encode(|values| {
        values.integer(Some(Integer::from(31_i64)));
    })
    .expect("canonical");
    let expected = TreeMeasured { centimetres: 3_100, kind: None };
    assert_eq!(measured(&historical, 1), expected);

    let today = TreeMeasured { centimetres: 3_105, kind: Some("oak".to_owned()) };
    let record = registry().record_of(&today).expect("it is written");
    assert_eq!((record.event_type.as_str(), record.version.value()), ("TreeMeasured", 2));
    assert_eq!(measured(&record.payload, 2), today);
}

#[test]
fn validates_each_version_with_its_own_codec() {
    let metres = Payload::encode(|values| {
        values.integer(Some(Integer::from(31_i64)));
    })
    .expect("canonical");
    let as_version = |version| registry().validate("TreeMeasured", version, metres.as_bytes());
    assert_eq!(as_version(1), Ok(()));
    assert!(matches!(as_version(2), Err(Error::Field { name: "kind", .. })));
    assert_eq!(
        as_version(3),
        Err(Error::NoCodec { event_type: "TreeMeasured".to_owned(), version: 3 })
    );
}

#[test]
fn an_event_without_a_writing_codec_has_no_record() {
    assert_eq!(registry().record_of(&TreeFelled), Err(Error::NoWriter));
    let reading = Registry::new([Entry::reading(MetresV1)]).expect("one codec");
    let measured = TreeMeasured { centimetres: 1, kind: None };
    assert_eq!(reading.record_of(&measured), Err(Error::NoWriter));
}

#[test]
fn rejects_conflicting_codecs() {
    let twice = Registry::new([Entry::reading(MetresV1), Entry::reading(MetresV1)]);
    assert!(matches!(twice, Err(InvalidRegistry::ReadTwice { .. })));

    struct Renamed(EventType);
    impl Codec for Renamed {
        type Event = TreeMeasured;

        fn event_type(&self) -> &EventType {
            &self.0
        }

        fn version(&self) -> EventVersion {
            EventVersion::ONE
        }

        fn decode(&self, payload: Fields<'_>) -> Result<TreeMeasured, Error> {
            CentimetresV2.decode(payload)
        }
    }

    impl WritingCodec for Renamed {
        fn encode(&self, event: &TreeMeasured, values: &mut Encoder) {
            CentimetresV2.encode(event, values);
        }
    }

    let renamed = Renamed(EventType::literal("TreeSized"));
    let twice = Registry::new([Entry::writing(CentimetresV2), Entry::writing(renamed)]);
    assert!(matches!(twice, Err(InvalidRegistry::WrittenTwice { .. })));
}
