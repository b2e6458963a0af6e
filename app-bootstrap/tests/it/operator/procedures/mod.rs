//! Following a runbook's steps in their printed order resolves its incident. Each test stages one
//! incident, pastes the runbook's code blocks into a shell, and performs the steps that are given
//! only in prose.
//!
//! `Terminal::set` defines a variable that the runbook's commands use. A step has its prose as
//! `text`, and its commands as `block`. `receiver::append(&app, prefix, n, k)` appends `n` events
//! that cycle through `k` aggregates.

mod terminal;

use crate::app::{TestApp, eventually};
use crate::inbox::copies::{await_finding, sent};
use crate::receiver::{self, Receiver};
use crate::second_operator::{approve_bulk, approve_erasure};
use crate::wire::{append, sql, wait_until_delivered};
use crate::{EXIT_REJECTED, EXIT_UNHEALTHY};
use serde_json::{Value, json};
use std::time::Duration;
use terminal::{Terminal, steps};
use testkit::server::Server;
use testkit::service::billing::{
    Billing, RELAY_ONLY, audit_details, await_row_count, await_subscription, query_column,
    run_audited,
};

const ORDER: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;

/// Appends events whose ids are `AGGREGATE-NAME`.
async fn append_orders(app: &TestApp, ids: &[&str]) {
    for id in ids {
        let (aggregate, _) = id.split_once('-').unwrap();
        append(app, "shop.order.placed", id, aggregate, ORDER).await;
    }
}

fn first_word(text: &str) -> &str {
    text.split_whitespace().next().unwrap()
}

fn accepted(receiver: &Receiver) -> usize {
    receiver.requests().iter().filter(|item| item.accepted).count()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Broker {
    Kafka,
    Postgres,
}

/// The restore undoes a legal hold, a skip and an erasure, so the runbook must have them repeated
/// before `serve` starts. `b-lost` was committed and delivered after the backup, so its record is
/// reported as unexplained.
async fn restore_by_the_runbook(broker: Broker) {
    let has_kafka = broker == Broker::Kafka;
    let app = TestApp::migrated().await;
    if !has_kafka {
        app.use_log();
    }
    app.run(&["contracts", "publish"]);
    let mut terminal = Terminal::open(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    let relay = app.serve_fast();
    append_orders(&app, &["a-evidence"]).await;
    await_row_count(&app, "inbox_consumption", 1).await;
    relay.stop().await;
    append_orders(&app, &["a-skipped", "a-pending", "gone-erased"]).await;
    terminal.set("SERVER_URL", &testkit::postgres::server());
    terminal.set("ROOT", testkit::root().to_str().unwrap());

    // Take the backup.
    let tools = r#"source "$ROOT/xtask/services/fetch.sh"; PATH=$(postgres_home)/bin:$PATH;"#;
    terminal
        .assert_exit(0, &format!(r#"{tools} pg_dump --clean --create "$OWNER_URL" -f backup.sql"#));

    // The restore will undo these actions.
    run_audited(&app, "events place-legal-hold a-evidence");
    run_audited(&app, "events hold a-skipped");
    run_audited(&app, "events skip a-skipped --approval CHG-1");
    run_audited(&app, "events erase --aggregate gone --key original");
    approve_erasure(&app, "original").await;
    run_audited(&app, "erasures apply original --discard-undelivered");
    append_orders(&app, &["b-lost"]).await;

    let relay = app.serve_fast();
    await_row_count(&app, "inbox_consumption", 3).await;
    relay.stop().await;
    terminal.assert_exit(
        0,
        &format!(r#"{tools} psql -q -v ON_ERROR_STOP=1 "$SERVER_URL" -f backup.sql"#),
    );

    let mut relay = None;

    // The database is restored. Follow the runbook, which names the erased aggregate by this
    // variable.
    terminal.set("AGGREGATE", "gone");

    for step in steps("database.md", "After a restore or failover") {
        if step.text.contains("Start `serve`") {
            let holds = query_column(&app, "SELECT '' FROM countersign.outbox_legal_hold").await;
            relay = Some(app.serve_fast());
            append_orders(&app, &["a-later"]).await;
            wait_until_delivered(&app).await;
            let sent = sent(&app).await;
            assert_eq!(sent, ["a-evidence", "a-later", "a-pending"]);
            assert_eq!(holds.len(), 1);
            if !has_kafka {
                assert!(step.text.contains("If PostgreSQL is the broker, you are done"));
                break;
            }
            await_finding(&app, "UNEXPLAINED_RECORDS").await;
        }

        let is_hold = step.block.contains("legal-hold");
        terminal.set("EVENT", if is_hold { "a-evidence" } else { "a-skipped" });
        let printed = terminal.assert_exit(0, &step.block);
        if printed.contains("erasures approve") {
            approve_erasure(&app, first_word(&printed)).await;
            terminal.set("ERASURE", first_word(&printed));
        }
    }
    assert!(relay.is_some());

    terminal.verify_recovery("database.md").await;
    billing.receives(4).await;
    assert_eq!(Vec::from_iter(billing.ids()), ["a-evidence", "a-later", "a-pending", "b-lost"]);

    billing.assert_order();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_sends_no_erased_or_skipped_event() {
    restore_by_the_runbook(Broker::Kafka).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_posts_no_erased_or_skipped_event_from_a_log() {
    restore_by_the_runbook(Broker::Postgres).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renamed_subscription_delivers_each_event_once() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let terminal = Terminal::open(&app).await;
    receiver.subscribe(&app, "billing", "");
    receiver.answer(|aggregate, _| match aggregate {
        "order-0" => "422 Unprocessable",
        _ => "200 OK",
    });

    let mut relay = Some(app.serve_fast());

    // The three events of `order-0` are stored, and the other nine are delivered.
    receiver::append(&app, "order", 12, 4).await;
    await_subscription(&app, json!({"held": 1, "stored": 3})).await;
    receiver.accepts(9).await;
    receiver.answer(|_, _| "200 OK");

    let (mut table, mut printed) = ("[subscriptions.invoicing]".to_owned(), String::new());
    let steps = steps("consumers.md", "SUBSCRIPTION_UNSERVED");

    for step in steps.iter().take_while(|item| !item.text.contains("If it was removed")) {
        let starts = step.text.contains("under the new name");
        if let Some(old) = relay.take_if(|_| starts || step.text.contains("Stop it")) {
            old.stop().await;
            receiver::append(&app, "order", 4, 4).await;
        }

        if starts {
            app.edit("[subscriptions.billing]", &table);
            let age =
                "UPDATE countersign.inbox_partition SET reported_at = now() - interval '1 minute'";
            sql(&app, age).await;
            relay = Some(app.serve_fast());
            receiver.accepts(16).await;
        }

        // A TOML block is the new subscription's table. It needs the group that the last step
        // printed.
        if step.block.starts_with('[') {
            let line: Value = serde_json::from_str(&printed).unwrap();
            table = step.block.replace("GROUP", line["group"].as_str().unwrap());
        } else {
            printed = terminal.assert_exit(0, &step.block);
        }

        if step.text.contains("until it has no stored records") {
            await_subscription(&app, json!({"stored": 0})).await;
        }
    }

    receiver::append(&app, "order", 4, 4).await;
    receiver.accepts(20).await;
    terminal.verify_recovery("consumers.md").await;
    receiver.assert_each_once_in_order();
    assert_eq!(accepted(&receiver), 20);

    await_subscription(&app, json!({"name": "invoicing"})).await;
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LostEvents {
    Recent,
    /// Past the period in which they may be sent again, so `republish` needs a second operator.
    PastRequeueHorizon,
}

async fn restore_deleted_topic(lost_events: LostEvents) {
    let is_old = lost_events == LostEvents::PastRequeueHorizon;
    let app = TestApp::ready().await;
    let mut terminal = Terminal::open(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    let _relay = app.serve_with(RELAY_ONLY, &[TestApp::SHORT_INTERVALS]);
    append_orders(&app, &["a-1", "a-2", "b-1"]).await;
    wait_until_delivered(&app).await;
    app.await_topic_check("shop-events").await;

    if is_old {
        sql(&app, "UPDATE countersign.outbox_event SET created_at = now() - interval '8 days'")
            .await;
    }
    app.kafka().delete().await;

    for step in steps("topics.md", "DESTINATION_MISSING") {
        if step.block.contains("outbox verify") {
            append_orders(&app, &["a-3", "b-2"]).await;
            let printed = terminal.assert_exit(EXIT_UNHEALTHY, &step.block);
            let (_, after_flag) = printed.split_once("--report").unwrap();
            terminal.set("REPORT", first_word(after_flag));
        } else if is_old && step.block.contains("republish") {
            let preview = terminal.assert_exit(EXIT_REJECTED, &step.block);

            // `FENCED` means that the destination is still paused.
            assert!(terminal.assert_exit(EXIT_UNHEALTHY, "countersign status").contains("FENCED"));
            approve_bulk(&app, first_word(&preview)).await;
            run_audited(&app, &format!("bulk apply {}", first_word(&preview)));
            terminal.assert_exit(0, step.block.lines().last().unwrap());
        } else {
            terminal.assert_exit(0, &step.block);
        }
    }

    let _subscription = app.serve_fast();
    billing.receives(5).await;
    billing.assert_order();
    terminal.verify_recovery("topics.md").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_restored_in_key_order() {
    restore_deleted_topic(LostEvents::Recent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_republish_leaves_the_destination_paused() {
    restore_deleted_topic(LostEvents::PastRequeueHorizon).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_production_is_claimed_and_its_copy_is_detached() {
    // The database that joins the group first owns it, whichever of the two is the clone.
    let mut server = Server::start("postgres", &[]);
    let mut production = TestApp::new().await;
    let staging = TestApp::on(server.url().await, production.brokers.clone()).await;
    staging.prepare();

    let mut clone = Server::start_on(server.copy().await, "postgres", &[]);
    production.url = testkit::postgres::url(&clone.url().await, &staging.topic);
    server.url().await;
    let staging_terminal = Terminal::open(&staging).await;
    let staged = Billing::subscribe(&staging, "").await;
    let staging_relay = staging.serve_fast();
    await_subscription(&staging, json!({"state": "ACTIVE"})).await;

    let terminal = Terminal::open(&production).await;
    let topic = |app: &TestApp| format!("\"{}\"", app.topic);
    production.edit(&topic(&production), &topic(&staging));
    let billing = Billing::subscribe(&production, "").await;
    append_orders(&production, &["a-1", "a-2"]).await;
    let _relay = production.serve_fast();
    await_finding(&production, "DATABASE_COPY").await;

    let steps = steps("database.md", "DATABASE_COPY");
    let block = |cue| &steps.iter().find(|item| item.text.contains(cue)).unwrap().block;
    terminal.assert_exit(0, block("only on production"));
    await_finding(&staging, "DATABASE_COPY").await;
    append_orders(&production, &["a-3"]).await;
    billing.receives(3).await;
    billing.assert_order();
    assert!(audit_details(&production, "detach_outbox").await.is_empty());

    staging_relay.stop().await;
    staging.edit(&topic(&staging), &topic(&production));
    staging_terminal.assert_exit(0, block("To detach a staging"));
    run_audited(&staging, "subscriptions unpause billing");

    let _staging_relay = staging.serve_fast();
    append_orders(&staging, &["a-test"]).await;
    eventually("staging gets its own event", async || {
        staged.ids().contains("a-test").then_some(())
    })
    .await;

    staging_terminal.verify_recovery("database.md").await;
    terminal.verify_recovery("database.md").await;
    billing.receives(3).await;
}

/// Recreating the schema empties the inbox. The subscription starts at its former group's offsets,
/// so the twelve old events are not delivered again.
#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_schema_delivers_nothing_again() {
    let (app, receiver) = (TestApp::ready().await, Receiver::start(Duration::ZERO));
    let terminal = Terminal::open(&app).await;
    receiver.subscribe(&app, "billing", "");
    let relay = app.serve_fast();
    receiver::append(&app, "old", 12, 12).await;
    await_row_count(&app, "inbox_consumption", 12).await;
    let line = await_subscription(&app, json!({"name": "billing"})).await;
    relay.stop().await;

    let table =
        format!("[subscriptions.billing]\nstart = 'group:{}'", line["group"].as_str().unwrap());
    app.edit("[subscriptions.billing]", &table);
    terminal.assert_exit(0, &steps("database.md", "SCHEMA_MISSING")[0].block);

    let _relay = app.serve_fast();
    receiver::append(&app, "new", 12, 12).await;
    receiver.accepts(24).await;
    terminal.verify_recovery("database.md").await;
    receiver.assert_each_once_in_order();
}

#[tokio::test(flavor = "multi_thread")]
async fn discarding_a_backlog_delivers_only_later_events() {
    let app = TestApp::ready().await;
    let mut terminal = Terminal::open(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    billing.respond(|_| 500);
    append_orders(&app, &["a-retrying", "a-blocked"]).await;
    let serving = app.serve_fast();
    await_row_count(&app, "inbox_hold", 2).await;

    let steps = steps("consumers.md", "Discard a backlog");
    let listed: Value = serde_json::from_slice(&terminal.paste(&steps[0].block).stdout).unwrap();
    terminal.set("GROUP", listed["group"].as_str().unwrap());
    serving.stop().await;

    let relay = app.serve_profile(RELAY_ONLY);
    append_orders(&app, &["a-unread"]).await;
    await_row_count(&app, "outbox_waiting", 0).await;
    relay.stop().await;

    sql(&app, "UPDATE countersign.inbox_partition SET reported_at = now() - interval '2 min'")
        .await;
    for step in &steps[1..] {
        terminal.assert_exit(0, &step.block);
    }

    billing.respond(|_| 200);
    append_orders(&app, &["a-new"]).await;
    let _serving = app.serve_fast();
    billing.receives(1).await;
    assert_eq!(Vec::from_iter(billing.ids()), ["a-new"]);
    assert!(!audit_details(&app, "offset_skipped").await.is_empty());
}
