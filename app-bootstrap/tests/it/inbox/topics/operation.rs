//! A subscription's lag counts each unread or stored record once; a stored record is one in
//! `inbox_hold`. Operators can retry or skip held records in bulk, read their failed attempts and
//! replay one contract, within their permissions.
//!
//! A record's name is `SUBSCRIPTION:TOPIC:PARTITION:OFFSET`. `app(1)` has a topic with one
//! partition. `--key` gives a replay or a bulk action its id.

use super::fixture::{
    Billing, REASON, audit_details, await_row_count, await_subscription, query_column, run_audited,
};
use super::{app, client};
use crate::app::{LIMIT, TestApp, eventually, get};
use crate::health::enable_metrics;
use crate::{EXIT_PARTIAL, EXIT_REJECTED};
use application_core::inbox::ports::{
    AttachOutcome, Consumer, Headers, Inbox as _, Record, TopicStore as _,
};
use application_core::operator::actions::{ActionKind, Invocation};
use application_core::operator::ports::OperatorAction;
use application_core::operator::{
    ActionRequest, Denial, Justification, Operators, Principal, Reach, submit,
};
use domain_core::bulk::BulkStep;
use domain_core::inbox::{Trouble, TroubleClass};
use domain_core::permission::Permission;
use domain_core::topic::TopicIdentity;
use outbound_persistence_postgres::{PostgresInbox, PostgresStore};
use rdkafka::producer::{BaseProducer, BaseRecord, Producer as _};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

fn store(app: &TestApp) -> PostgresStore {
    PostgresStore::new(app.url.parse().unwrap(), 2)
}

/// The inbox of a consumer whose handler does nothing.
fn inbox(app: &TestApp, name: &str) -> PostgresInbox {
    let consumer = Consumer { id: name.parse().unwrap(), effect_generation: 0 };
    let (connections, max_stored) = (1, 100);
    store(app).inbox(
        consumer,
        Arc::new(|tx, _| Box::pin(async { Ok(tx) })),
        connections,
        max_stored,
    )
}

/// The operator interface, the operator `grace` with every permission, and a reason for her
/// actions.
fn operators(app: &TestApp) -> (Operators, Principal, Justification) {
    let store = Arc::new(store(app));
    let why = Justification {
        reason_code: "TEST".parse().unwrap(),
        reason: "a test".parse().unwrap(),
        reference: "INC-1".parse().unwrap(),
        approval: None,
    };

    (Operators::new(&store), Principal::owner("grace".parse().unwrap()), why)
}

/// Holds a record without a key in partition 1 of topic `t`.
async fn hold(inbox: &PostgresInbox, offset: i64, value: &str, class: TroubleClass) {
    let record = Record {
        topic: "t".into(),
        partition: 1,
        offset,
        key: None,
        value: value.into(),
        headers: Headers::default(),
        timestamp: None,
    };
    inbox.hold(&record, &Trouble::new(class, "rejected")).await.unwrap();
}

/// An event as the relay would send it. `id` is also its aggregate's id.
fn envelope(id: &str, contract: &str, version: u32) -> String {
    format!(
        r#"{{"envelopeVersion":1,"eventId":"{id}","contractId":"{contract}","payloadVersion":{version},"logicalDestination":"shop-events","aggregate":{{"type":"order","id":"{id}","sequence":1,"eventIndex":0}},"occurredAt":"2026-07-28T05:10:30.123Z","correlationId":"{id}","contentType":"application/json","payload":{{}}}}"#
    )
}

fn produce(producer: &BaseProducer, app: &TestApp, key: &str, value: &str) {
    producer.send(BaseRecord::to(&app.topic).key(key).payload(value)).unwrap();
    producer.flush(LIMIT).unwrap();
}

/// The lag is 2: the unreadable record, which is held, and the record of the same key behind it.
#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_stored_records_but_no_markers_or_other_contracts() {
    let app = app(1).await;
    let billing = Billing::subscribe(&app, "").await;
    let address = enable_metrics(&app);
    let producer: BaseProducer = client(&app).set("transactional.id", &app.topic).create().unwrap();
    producer.init_transactions(LIMIT).unwrap();
    producer.begin_transaction().unwrap();
    produce(&producer, &app, "a", "not an event");
    produce(&producer, &app, "a", &envelope("behind", "shop.order.placed", 1));

    produce(&producer, &app, "b", &envelope("healthy", "shop.order.placed", 1));
    produce(&producer, &app, "c", &envelope("other", "shop.order.paid", 1));
    producer.commit_transaction(LIMIT).unwrap();
    producer.begin_transaction().unwrap();
    produce(&producer, &app, "d", &envelope("aborted", "shop.order.placed", 1));
    producer.abort_transaction(LIMIT).unwrap();

    let _serving = app.serve();
    // Five records and two transaction markers.
    await_row_count(&app, "inbox_partition WHERE next_offset = 7", 1).await;
    await_subscription(
        &app,
        json!({"state": "ACTIVE", "unread": 0, "stored": 2, "held": 1, "lag": 2}),
    )
    .await;

    let metric = "countersign_consumer_lag_records{messaging_consumer_group_name=\"billing\"} 2.0";
    eventually(metric, async || get(&address, "/metrics")?.contains(metric).then_some(())).await;
    billing.receives(1).await;
}

/// The request in flight keeps the committed offset at 0, so the held record at offset 1 is both
/// stored and past that offset. The lag must be 2, not 3.
#[tokio::test(flavor = "multi_thread")]
async fn lag_counts_a_record_stored_past_the_committed_offset_once() {
    let app = app(1).await;
    let receiver = crate::receiver::Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "timeout = \"60s\"");
    receiver.stalled.send_replace(true);
    let address = enable_metrics(&app);
    let producer: BaseProducer = client(&app).create().unwrap();
    produce(&producer, &app, "a", &envelope("in-flight", "shop.order.placed", 1));
    produce(&producer, &app, "b", "not an event");

    let _serving = app.serve();
    await_subscription(&app, json!({"unread": 1, "stored": 1, "lag": 2})).await;
    let metric = "countersign_consumer_lag_records{messaging_consumer_group_name=\"billing\"} 2.0";
    eventually(metric, async || get(&address, "/metrics")?.contains(metric).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_a_record_in_backoff_and_shows_its_attempts() {
    let app = app(1).await;
    Billing::subscribe(&app, r#"retry-schedule = ["1h"]"#).await.respond(|_| 500);
    let serving = app.serve();
    app.append([1, 1].into_iter()).await;
    await_subscription(&app, json!({"retrying": 1, "held": 0, "stored": 2, "lag": 2})).await;
    let record = format!("billing:{}:0:0", app.topic);
    assert!(app.run(&["subscriptions", "list"]).contains(&format!("retrying {record}, next")));
    assert!(run_audited(&app, &format!("inbox attempts {record}")).contains("  500  "));
    serving.logged("DELIVERY_RETRIED").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replays_one_contract_version() {
    let app = app(1).await;
    Billing::subscribe(&app, "").await;
    let producer: BaseProducer = client(&app).create().unwrap();
    for (id, version) in [("a", 2), ("b", 1), ("c", 2)] {
        produce(&producer, &app, id, &envelope(id, "shop.order.placed", version));
    }

    let _serving = app.serve();
    await_row_count(&app, "inbox_partition WHERE next_offset = 3", 1).await;

    // Each case is a replay's id, its contract filter, and the number of records that it selects.
    for (key, filter, matched) in
        [("none", "paid", 0), ("all", "placed", 3), ("v2", "placed --payload-version 2", 2)]
    {
        run_audited(
            &app,
            &format!(
                "replay count billing --topic {} --key {key} --contract shop.order.{filter}",
                app.topic
            ),
        );

        await_row_count(
            &app,
            &format!("inbox_replay WHERE replay_id = '{key}' AND matched = {matched}"),
            1,
        )
        .await;
    }

    // Empty the inbox, so that it shows only what the replay applies.
    query_column(&app, "DELETE FROM countersign.inbox_consumption").await;
    run_audited(&app, "replay begin v2");
    await_row_count(&app, "inbox_replay WHERE state = 'DONE'", 1).await;
    assert_eq!(
        query_column(&app, "SELECT event_id FROM countersign.inbox_consumption ORDER BY 1").await,
        ["a", "c"]
    );
}

/// A filter that selects nothing is rejected. A bulk action changes only the records that are still
/// as its preview saw them, and a bulk skip needs a second operator's approval.
#[tokio::test(flavor = "multi_thread")]
async fn retries_and_skips_held_records_in_bulk() {
    let app = app(1).await;
    let (billing, mail) = (inbox(&app, "billing"), inbox(&app, "mail"));
    for offset in 0..3 {
        hold(&billing, offset, "a", TroubleClass::HandlerFailed).await;
        hold(&mail, offset, "a", TroubleClass::HandlerFailed).await;
    }

    hold(&billing, 3, "a", TroubleClass::Unreadable).await;
    let exit_code = |command: &str| {
        app.output(&command.split(' ').chain(REASON).collect::<Vec<_>>()).status.code()
    };

    for filter in [
        "topic other",
        "contract shop.order.paid",
        "tenant acme",
        "before 2020-01-01T00:00:00Z",
        "failure TYPO",
    ] {
        assert_eq!(
            exit_code(&format!("inbox retry --all --no-input --{filter}")),
            Some(EXIT_REJECTED),
            "{filter}"
        );
    }

    // Only a bulk action has a dry run.
    const EXIT_USAGE: i32 = 2;
    assert_eq!(exit_code("inbox retry billing:t:1:0 --dry-run"), Some(EXIT_USAGE));

    let preview = run_audited(
        &app,
        "inbox retry --all --subscription billing --failure HANDLER_FAILED --dry-run --key r",
    );
    assert!(
        preview.contains(
            "retry 3 held records of 3 keys (subscription billing, failure HANDLER_FAILED)"
        ),
        "{preview}"
    );

    await_row_count(&app, "inbox_hold WHERE released", 0).await;
    // One record fails again after the preview, and another arrives.
    hold(&billing, 2, "a", TroubleClass::HandlerFailed).await;
    hold(&billing, 4, "a", TroubleClass::HandlerFailed).await;
    assert_eq!(exit_code("bulk apply r"), Some(EXIT_PARTIAL));

    await_row_count(&app, "inbox_hold WHERE released", 2).await;
    assert_eq!(audit_details(&app, "retry_held_record").await.len(), 2);

    assert_eq!(
        exit_code(
            "inbox skip --all --subscription mail --tenant system --no-input --approval CHG-1 --key s"
        ),
        Some(EXIT_REJECTED)
    );

    run_audited(&app, "bulk approve s");
    assert_eq!(
        exit_code("bulk apply s"),
        Some(EXIT_REJECTED),
        "the approver must be another person"
    );
    let (operators, grace, why) = operators(&app);
    let limited = Principal {
        tenants: Reach::Only(
            [domain_core::identity::TenantScope::from_stored("system").unwrap()].into(),
        ),
        ..grace.clone()
    };
    assert!(operators.bulks(&limited).await.unwrap().is_empty());

    let action = OperatorAction::Bulk { bulk: "s".parse().unwrap(), step: BulkStep::Approve };
    operators
        .act(&grace, ActionRequest { id: "approve".parse().unwrap(), why, action })
        .await
        .unwrap();

    run_audited(&app, "bulk apply s");
    assert_eq!(
        query_column(&app, "SELECT consumer_id FROM countersign.inbox_hold").await,
        ["billing"; 5]
    );

    // Only the three records of `mail` were skipped.
    assert_eq!(audit_details(&app, "skip_held_record").await.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_attempts_need_the_payload_permission_and_are_audited() {
    let app = app(1).await;
    hold(&inbox(&app, "billing"), 0, "a", TroubleClass::HandlerFailed).await;

    // Register topic `t` with group `g` and two partitions, and put the record in backoff. The
    // receiver's response has a terminal escape sequence, which text output must escape.
    inbox(&app, "billing").attach("t", "g", &TopicIdentity::default(), 2).await.unwrap();
    let attempt = json!({"at": "2026-01-31T03:00:00Z", "status": 503, "reason": "unavailable", "excerpt": "Ada\u{1b}[2J"});
    query_column(&app, &format!("UPDATE countersign.inbox_hold SET trouble = NULL, attempts = 1, retry_at = now(), failures = '[{attempt}]'")).await;
    assert!(app.run(&["inbox", "list", "--retrying"]).starts_with("billing:t:1:0  1 failed"));

    let shown = run_audited(&app, "--json inbox attempts billing:t:1:0");
    assert_eq!(serde_json::from_str::<Value>(&shown).unwrap(), attempt);
    assert!(run_audited(&app, "inbox attempts billing:t:1:0").contains(r"Ada\u{1b}[2J"));
    assert_eq!(audit_details(&app, "read_failed_attempts").await.len(), 2);

    // Called directly, without an audit entry, the SQL function returns nothing.
    await_row_count(
        &app,
        "failed_attempts('billing', 0, 't', 1, 0) AS unaudited WHERE unaudited IS NULL",
        1,
    )
    .await;

    // `reader` lacks the permissions, and `limited` has no destination within its reach.
    let (operators, owner, why) = operators(&app);
    let reader = Principal { permissions: [Permission::Read].into(), ..owner.clone() };
    let limited = Principal { destinations: Reach::Only([].into()), ..owner };
    let (record, id) = ("billing:t:1:0".parse().unwrap(), "key".parse().unwrap());
    let read =
        async |principal| operators.failed_attempts(principal, &record, &id, why.clone()).await;
    assert!(matches!(read(&reader).await, Err(Denial::Missing(Permission::Payload))));
    assert!(matches!(read(&limited).await, Err(Denial::Beyond)));

    for action in [
        Invocation::new(ActionKind::ResetSubscription, |_| Some("billing")).unwrap(),
        Invocation::new(ActionKind::ForceHandover, |_| Some("shop-events")).unwrap(),
    ] {
        let act =
            async |principal| submit(&operators, principal, &id, why.clone(), action.clone()).await;
        assert!(matches!(act(&reader).await, Err(Denial::Missing(Permission::Control))));
        assert!(matches!(act(&limited).await, Err(Denial::Beyond)));
    }

    // Two principals were each denied one read and two actions.
    assert_eq!(audit_details(&app, "denied").await.len(), 6);
}

/// A broker that reports no topic id, or briefly the former one, must not count as another
/// recreation. After the real recreation, partition 1 no longer exists, so its held records are
/// retried through partition 0. The two different records at offset 0 are both kept, and the
/// repeated one is stored once.
#[tokio::test(flavor = "multi_thread")]
async fn stored_records_survive_missing_ids_stale_metadata_and_fewer_partitions() {
    let app = app(1).await;
    let inbox = inbox(&app, "billing");
    // Reports the topic's id and partition count.
    // The revision increases when the inbox sees a recreated topic.
    let revision = async |topic_id: Option<&str>, partitions| {
        let observed = TopicIdentity {
            cluster_id: Some("c".to_owned()),
            topic_id: topic_id.map(str::to_owned),
        };
        match inbox.attach("t", "g", &observed, partitions).await.unwrap() {
            AttachOutcome::Ready(state) => Ok(state.stamp.revision),
            other => Err(other),
        }
    };

    for value in ["first", "second", "second"] {
        hold(&inbox, 0, value, TroubleClass::Unreadable).await;
    }

    for topic_id in [None, Some("old"), None, Some("old")] {
        assert_eq!(revision(topic_id, 2).await, Ok(0));
    }
    assert_eq!(revision(Some("new"), 1).await, Ok(1));
    assert_eq!(revision(Some("old"), 2).await, Err(AttachOutcome::StaleMetadata));
    assert_eq!(revision(Some("new"), 1).await, Ok(1));

    run_audited(&app, "inbox retry --all --no-input");
    let released = inbox.released("t", 0).await.unwrap();
    let values: Vec<_> = released.iter().map(|record| &record.value[..]).collect();
    assert_eq!(values, [&b"first"[..], b"second"]);

    // The database has the same ordering keys (`scope`) as the records, in order of arrival.
    let scopes: Vec<_> =
        released.iter().map(|record| String::from_utf8(record.scope()).unwrap()).collect();
    assert_eq!(
        query_column(
            &app,
            "SELECT encode(scope, 'escape') FROM countersign.inbox_hold ORDER BY came"
        )
        .await,
        scopes
    );
}
