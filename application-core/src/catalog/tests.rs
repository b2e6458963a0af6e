//! Tests of comparing and publishing a catalog.
//!
//! The published catalog has the destination `shop` and versions 1 and 2 of the contract `a.b`.
//! Each test edits a copy of it, which is the desired catalog.

use super::ports::MockCatalogStore;
use super::*;
use crate::relay::ports::{Destination, PublishedContract};
use crate::wire::{RegistrySchema, SchemaType};
use domain_core::identity::TenantMode;
use futures_executor::block_on;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of partitions that the topic really has.
const PARTITIONS: i32 = 6;
/// The number that is assumed while no broker has been asked.
const ASSUMED_PARTITIONS: i32 = 1;

fn version(number: u32) -> ContractVersion {
    ContractVersion::new(PublishedContract {
        name: "a.b".to_owned(),
        version: number,
        destination: "shop".to_owned(),
        aggregate: "order".to_owned(),
        ordered: true,
        requeue_horizon: Duration::from_secs(60),
        sensitivity: "internal".to_owned(),
        schema: "{}".to_owned(),
    })
}

fn catalog(partitions: i32) -> Catalog {
    let binding = Binding::new(Destination {
        name: "shop".to_owned(),
        topic: "t".to_owned(),
        partitions,
        maximum_payload_bytes: 1_000,
        tenants: TenantMode::Optional,
    });
    Catalog { bindings: vec![binding], versions: vec![version(1), version(2)] }
}

type Edit = fn(&mut Catalog);

/// The edited catalog, in which schemas that differ only in spaces count as the same.
fn desired(edit: Edit) -> Desired {
    let mut catalog = catalog(ASSUMED_PARTITIONS);
    edit(&mut catalog);
    Desired::new(catalog, |schema| Some(schema.replace(' ', "")))
}

/// A store that fails the test on any write that is not expected.
fn store(partitions: i32) -> MockCatalogStore {
    let mut store = MockCatalogStore::new();
    store.expect_published().returning(move || Ok(catalog(partitions)));
    store
}

#[test]
fn names_each_difference() {
    let first = || "a.b.v1".to_owned();
    let cases: [(Edit, _); 10] = [
        // Versions that are only published may belong to another service.
        (|new| new.versions.clear(), None),
        (|new| new.versions.push(version(3)), Some(Difference::New("a.b.v3".into()))),
        (
            |new| new.versions[0].contract.schema = "{ }".into(),
            Some(Difference::Reformatted(first())),
        ),
        (
            |new| new.versions[0].contract.schema = "true".into(),
            Some(Difference::EditedSchema(first())),
        ),
        (
            |new| new.versions[0].contract.ordered = false,
            Some(Difference::EditedTerm(first(), "ordering")),
        ),
        (|new| new.versions[0].requires_sequence = true, Some(Difference::SequenceRule(first()))),
        (|new| new.versions[0].locks_aggregates = false, Some(Difference::LockRule(first()))),
        (
            |new| {
                new.versions[0]
                    .registry_schemas
                    .push(RegistrySchema::new(SchemaType::Json, "{}".to_owned()))
            },
            Some(Difference::Unpinned(first())),
        ),
        (
            |new| new.bindings[0].destination.topic = "u".into(),
            Some(Difference::Topic {
                name: "shop".into(),
                desired: "u".into(),
                published: "t".into(),
            }),
        ),
        (
            |new| new.bindings[0].options.normalizes_request_ids = true,
            Some(Difference::Option("shop".into(), "request-ids")),
        ),
    ];

    for (edit, expected) in cases {
        assert_eq!(compare(&desired(edit), &catalog(PARTITIONS)), Vec::from_iter(expected));
    }
}

#[test]
fn a_tombstone_needs_a_destination_that_allows_compaction() {
    let mut desired = desired(|new| new.versions[0].format.tombstone = true);
    assert_eq!(desired.validate(), Err(Violation::Tombstone("a.b.v1".into(), "shop".into())));

    desired.compactable.insert("shop".to_owned());
    assert_eq!(desired.validate(), Ok(()));
}

#[test]
fn keeps_the_published_partition_count_only_for_the_same_topic() {
    let store = store(PARTITIONS);
    let partitions = |edit| {
        let plan = block_on(Plan::new(&store, desired(edit))).unwrap();
        plan.catalog().bindings[0].destination.partitions
    };

    assert_eq!(partitions(|_| ()), PARTITIONS);
    assert_eq!(
        partitions(|new| new.bindings[0].destination.topic = "u".into()),
        ASSUMED_PARTITIONS
    );
}

#[test]
fn only_development_replaces_an_edited_version() {
    let edited = || desired(|new| new.versions[1].contract.schema = "true".into());

    let mut store = store(ASSUMED_PARTITIONS);
    let plan = block_on(Plan::new(&store, edited())).unwrap();
    let refusal = block_on(plan.publish(&BTreeMap::new(), drop));
    assert!(matches!(refusal, Err(PublishError::Edited(version, _)) if version == "a.b.v2"));

    // In development, the destinations are saved first, and then only the edited version.
    store.expect_save().once().withf(|saved, _| saved.versions.is_empty()).returning(|_, _| Ok(()));
    store
        .expect_replace_versions()
        .once()
        .withf(|replaced| replaced.versions.iter().map(ContractVersion::stem).eq(["a.b.v2"]))
        .returning(|_| Ok(()));
    store.expect_save_append_rules().once().returning(|_| Ok(()));

    let plan = block_on(Plan::new(&store, edited())).unwrap();
    block_on(plan.publish_replacing(async { Ok(()) })).unwrap();
}

#[test]
fn spreads_the_events_of_an_offline_publish_and_notes_surprises() {
    let mut store = store(ASSUMED_PARTITIONS);
    store.expect_save().once().returning(|_, _| Ok(()));
    store.expect_save_append_rules().once().returning(|_| Ok(()));
    store.expect_save_retention().once().returning(|_| Ok(()));
    store.expect_spread_unsent_events().once().returning(|_| Ok(()));

    // `a.b.v1` is retired but still desired, and `c.d.v1` is in use but not desired.
    store
        .expect_retirements()
        .returning(|| Ok(vec![("a.b.v1".into(), true), ("c.d.v1".into(), false)]));

    let mut plan = block_on(Plan::new(&store, desired(|_| ()))).unwrap();
    plan.set_partitions(&[("shop".to_owned(), PARTITIONS)].into()).unwrap();
    let mut notes = Vec::new();
    block_on(plan.publish(&BTreeMap::new(), |note| notes.push(note))).unwrap();

    let expected = [
        Note::AddedPartitions(catalog(PARTITIONS).destinations().remove(0), ASSUMED_PARTITIONS),
        Note::WithoutFiles(vec!["c.d.v1".into()]),
        Note::Retired(vec!["a.b.v1".into()]),
    ];
    assert_eq!(notes, expected);
}
