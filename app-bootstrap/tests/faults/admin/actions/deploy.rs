//! A deploy whose events fail validation, and their bulk compensation by two running processes.
//! To compensate a failed event is to replace it with a new one. The application's table `written`
//! lists the events that the test expects.
//!
//! The randomized administration test runs these actions under load, and then checks that every
//! event is accounted for. The `usize` argument is a random number with which an action picks its
//! target.

use crate::admin::application::{Ids, PAYLOAD, PLACED};
use crate::admin::system::SystemUnderTest;
use crate::app::eventually;
use testkit::service::second_operator::approve_bulk;

/// No consumer subscribes to it, but its failed events block the others of their aggregate.
const NOTED: &str = "shop.order.noted";

/// Appends twelve invalid events, each followed by a valid one that the consumers must receive.
/// Then compensates the invalid ones, and asserts that the aggregate is published in order.
pub(super) async fn bad_deploy(system: &mut SystemUnderTest, _: usize) {
    let name = system.unique_name("deploy");

    // The payload lacks `note`, so it violates version 1 of the contract and fits version 2. Both
    // versions are published each time, because a restore may have removed them. Odd sequences get
    // that contract, and even ones the valid `PLACED`.
    let deploy = format!(
        r#"SELECT countersign.publish_contract('{NOTED}', version, 'shop-events', 'order', true, '7 days', 'INTERNAL', schema)
             FROM (VALUES (1, '{{"required":["note"]}}'), (2, '{{}}')) AS versions (version, schema);
           INSERT INTO written
           SELECT countersign.append(contract, '{name}', '{PAYLOAD}', sequence), contract, '{name}', sequence
             FROM generate_series(1, 24) AS sequence, LATERAL (SELECT (ARRAY['{PLACED}', '{NOTED}'])[1 + sequence % 2]) AS one (contract)"#
    );
    system.sql.execute(&deploy).await;

    for process in &system.processes {
        system.await_finding(process, "CONTRACT_FAILING").await;
    }

    system.run_audited(&format!("bulk compensate {NOTED} --to-version 2 --key {name}"));
    approve_bulk(&system.app, &name).await;
    system.run_audited(&format!("bulk apply {name}"));

    // From now on the test expects each compensating event instead of the invalid one that it
    // replaced, which its envelope (`head`) names as its cause.
    let replace = format!(
        "UPDATE written SET event_id = s.event_id FROM countersign.outbox_status s
          WHERE written.aggregate = '{name}' AND s.head::json ->> 'causationId' = written.event_id"
    );
    system.sql.execute(&replace).await;

    let expected =
        format!("SELECT event_id FROM written WHERE aggregate = '{name}' ORDER BY sequence");
    let expected: Vec<String> = system.sql.texts(&expected).await;
    for id in &expected {
        system.writers.note(id);
    }

    let published = eventually("every event is in the topic", async || {
        let mut ids = system.kafka.event_ids(&system.app.topic).await;
        let mut unseen = Ids::from_iter(expected.clone());
        ids.retain(|id| unseen.remove(id));
        unseen.is_empty().then_some(ids)
    })
    .await;
    assert_eq!(published, expected);
}
