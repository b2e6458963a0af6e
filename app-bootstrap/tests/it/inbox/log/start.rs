//! With PostgreSQL as the broker, a new project delivers webhooks without any mention of Kafka, and
//! a subscription can choose its start and be replayed. Commands that need Kafka say so.
//!
//! `append(&app, prefix, n, k)` appends `n` events that cycle through `k` aggregates, named
//! `prefix-0`, `prefix-1` and so on.

use super::{app, await_checkpoint};
use crate::app::TestApp;
use crate::inbox::subscriptions::failing::await_findings;
use crate::inbox::topics::fixture::{REASON, await_row_count, query_column, run_audited};
use crate::operator::actions::operator_api;
use crate::receiver::{Receiver, append};
use crate::relay::scale::http_get;
use crate::wire::{assert_fails, sql, wait_until_delivered};
use std::fs;
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn the_profile_of_init_delivers_and_never_mentions_kafka() {
    let (app, receiver) = (TestApp::without_broker().await, Receiver::start(Duration::ZERO));
    let mut all_output = vec![app.run(&["init", "--broker", "postgresql", "new"])];
    let profile = fs::read_to_string(app.path().join("new/countersign.toml")).unwrap();

    // Uncomment the example subscription, point it at the receiver, and enable the console.
    let (settings, commented) = profile.split_once("# [subscriptions").unwrap();
    let subscription =
        commented.replace("# ", "").replace("127.0.0.1:8000", &receiver.address.to_string());
    let operators = "[operators]\nlisten = '127.0.0.1:0'";
    let edited = format!("{settings}[subscriptions{subscription}{operators}");
    fs::write(app.path().join("countersign.toml"), edited).unwrap();

    // Collect the output of the set-up commands, the status commands and the console.
    let secret = ("WEBHOOK_SECRET", "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw");
    let mut run = |command: &str| {
        let mut program = app.command(&Vec::from_iter(command.split(' ')));
        let output = program.envs([secret]).output().unwrap();
        assert!(output.status.success(), "{command}: {output:?}");
        all_output.push(String::from_utf8([output.stdout, output.stderr].concat()).unwrap());
    };
    for command in ["config check", "config show", "migrate", "contracts publish", "preflight"] {
        run(command);
    }

    let serving = app.serve_with("countersign.toml", &[secret, TestApp::SHORT_INTERVALS]);
    sql(&app, &fs::read_to_string(app.path().join("append.sql")).unwrap()).await;
    await_checkpoint(&app, "billing", 1).await;
    await_findings(&app, &[]).await;
    assert_eq!(receiver.requests().len(), 1);

    let event = query_column(&app, "SELECT event_id FROM countersign.outbox_event").await.remove(0);
    for command in ["status", "describe", "subscriptions list", "reconciliation status"] {
        run(command);
    }
    run(&format!("events show {event}"));

    let api = operator_api(&serving).await;
    for page in ["", "/deployment", "/inbox", &format!("/events/{event}")] {
        let page = http_get(&api, &format!("/console{page}"));
        assert!(page.starts_with("HTTP/1.1 200"), "{page}");
        all_output.push(page);
    }

    let recovery = http_get(&api, "/console/recovery");
    assert!(recovery.contains("/console/recovery/republish"), "{recovery}");
    assert!(!recovery.contains("Verify a topic"), "{recovery}");

    for text in all_output.into_iter().chain([profile, serving.log()]) {
        assert!(!text.to_lowercase().contains("kafka"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_each_command_that_needs_kafka() {
    let app = app().await;
    for (command, expected) in [
        ("outbox verify --destination shop-events", "the outbox holds its only copy"),
        ("cutover status", "a cutover needs Kafka"),
        ("cdc verify", "CDC needs Kafka"),
        ("--profile countersign.toml demo", "the demo needs Kafka"),
    ] {
        assert_fails(&app, &Vec::from_iter(command.split(' ')), expected);
    }

    // `outbox epoch` hands publishing to another system. That would affect every destination, so
    // the database refuses it for any profile.
    let switch = "outbox epoch --expected 1 CDC";
    run_audited(&app, "outbox freeze");
    assert_fails(&app, &Vec::from_iter(switch.split(' ').chain(REASON)), "PostgreSQL");

    app.edit("[kafka]", "[kafka]\ncompression = 'zstd'");
    assert_fails(&app, &["serve"], "kafka.compression: does not work with");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_subscription_starts_where_it_says_and_can_be_replayed() {
    let app = app().await;
    let relay = app.serve();
    append(&app, "order", 20, 4).await;
    wait_until_delivered(&app).await;
    let between = query_column(&app, "SELECT to_json(clock_timestamp()) #>> '{}'").await.remove(0);
    append(&app, "order", 10, 4).await;
    wait_until_delivered(&app).await;
    relay.stop().await;

    // Each subscription has a name, a `start` and the number of events that it must get. 20 events
    // precede the time `between`, 10 follow it, and 5 are appended once all have started.
    let starts =
        [("all", String::new(), 35), ("timed", between, 15), ("new", "latest".to_owned(), 5)];
    let receivers = starts.each_ref().map(|(name, start, _)| {
        let receiver = Receiver::start(Duration::ZERO);
        let setting = if start.is_empty() { String::new() } else { format!("start = '{start}'") };
        receiver.subscribe(&app, name, &setting);
        receiver
    });

    let _serving = app.serve_fast();
    // Each subscription adds this row when it starts. A checkpoint counts the events it has passed.
    await_row_count(&app, "inbox_filter", 3).await;
    append(&app, "order", 5, 4).await;
    for ((name, _, expected), receiver) in starts.iter().zip(&receivers) {
        await_checkpoint(&app, name, 35).await;
        assert_eq!(receiver.requests().len(), *expected, "{name}");
        receiver.assert_each_once_in_order();
    }

    // The replay delivers the events that `latest` has left out, and no other.
    run_audited(&app, "replay count new --topic @shop-events --key again");
    await_row_count(&app, "inbox_replay WHERE matched = 35", 1).await;
    run_audited(&app, "replay begin again");
    await_row_count(&app, "inbox_replay WHERE state = 'DONE'", 1).await;
    let [_, _, started_at_latest] = &receivers;
    assert_eq!(started_at_latest.requests().len(), 35);
    await_findings(&app, &[]).await;
}
