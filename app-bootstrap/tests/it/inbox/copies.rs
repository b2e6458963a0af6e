//! A copy of the database must not publish or consume beside its original. One with other object ids
//! or at an unknown address waits for `outbox claim` or `outbox detach`. For any other, the consumer
//! groups decide: a database takes a rank, a timestamp, when it first joins a group, and is refused
//! while the group has a rival, which is a member whose database has an earlier rank.
//!
//! Other object ids and an unknown address are called *signs* of a copy. `Billing` is a webhook
//! subscription, and `Revenue` is a Rust consumer. `app.append(0..5)` appends one event to each of
//! the aggregates `order-0` to `order-4`.

use super::rust_consumer::{Revenue, configuration};
use super::topics::fixture::{
    Billing, REASON, audit_details, await_row_count, query_column, run_audited,
};
use crate::EXIT_REJECTED;
use crate::app::{TestApp, environment, eventually};
use crate::history::verify::use_least_privilege;
use crate::wire::{append, sql, wait_until_delivered};
use application_core::inbox::ports::{GroupCheck, GroupRole, GroupStore as _, RankedMember};
use outbound_persistence_postgres::PostgresStore;
use rdkafka::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use serde_json::Value;
use std::process::Command;
use std::time::Duration;
use testkit::server::Server;

const ORDER: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;

/// Restores a dump of the original into a new database.
/// The copy has a topic of its own, which is not published yet.
pub(super) async fn logical_copy(original: &TestApp) -> TestApp {
    let copy = TestApp::new().await;
    restore_dump(original, &copy);
    copy
}

/// Pipes `pg_dump` of the original's database into the copy's.
pub(super) fn restore_dump(original: &TestApp, copy: &TestApp) {
    let fetch = concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/services/fetch.sh");
    let script = r#"set -o pipefail; source "$0"; bin=$(postgres_home)/bin
                    "$bin/pg_dump" "$1" | "$bin/psql" -q -1 -v ON_ERROR_STOP=1 "$2""#;
    let restored = Command::new("bash")
        .args(["-ec", script, fetch, &original.url, &copy.url])
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&restored.stderr);
    assert!(restored.status.success(), "{errors}");
}

/// Waits until the app's process reports a finding, and returns it.
pub(crate) async fn await_finding(app: &TestApp, code: &str) -> Value {
    eventually(code, async || {
        let described = app.described();
        let mut reasons = described.first()?["reasons"].as_array()?.iter();
        reasons.find(|reason| reason["code"] == code).cloned()
    })
    .await
}

/// Waits until the app's process is refused for this sign of a copy, and asserts that `status`,
/// `preflight` and `prepare` say so too. Returns the output of `status`.
pub(crate) async fn assert_refused(app: &TestApp, sign: &str) -> String {
    let finding = await_finding(app, "DATABASE_COPY").await;
    assert!(finding["text"].to_string().contains(sign), "{finding}");

    let [.., status] = ["preflight", "prepare", "status"].map(|command| {
        let output = app.output(&[command]);
        let text = String::from_utf8(output.stdout).unwrap();
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(!output.status.success() && text.contains(sign), "{command}: {text}");
        text
    });
    status
}

/// Makes a copy look like a snapshot behind its original's address, which shows no sign.
pub(super) async fn hide_signs(copy: &TestApp) {
    sql(copy, "DELETE FROM countersign.outbox_served_instance").await;
}

async fn await_ready(app: &TestApp) {
    eventually("the process is ready", async || {
        app.output(&["describe"]).status.success().then_some(())
    })
    .await;
}

/// Runs an audited command that must be rejected, and returns the message.
pub(super) fn assert_rejected(app: &TestApp, command: &str) -> String {
    let output = app.output(&command.split(' ').chain(REASON).collect::<Vec<_>>());
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(EXIT_REJECTED), "{command}: {message}");
    message
}

/// The events that a relay of this database has handed to Kafka.
pub(crate) async fn sent(app: &TestApp) -> Vec<String> {
    let query = "SELECT DISTINCT event_id FROM countersign.outbox_window JOIN countersign.outbox_event \
                     ON position = ANY (countersign.numbers(positions)) ORDER BY 1";
    query_column(app, query).await
}

/// Production's consumers are plain Kafka clients, so no group can reveal the original.
#[tokio::test(flavor = "multi_thread")]
async fn a_restored_dump_with_the_profile_of_production_publishes_nothing() {
    let original = TestApp::ready().await;
    let _relay = original.serve();
    append(&original, "shop.order.placed", "real", "a", ORDER).await;
    wait_until_delivered(&original).await;

    let copy = logical_copy(&original).await;
    copy.edit(&format!("\"{}\"", copy.topic), &format!("\"{}\"", original.topic));
    copy.append(0..10).await;
    let _refused = copy.serve_fast();
    let staging = Revenue::start(&copy, configuration(&original));
    staging.await_refusal().await;
    assert_refused(&copy, "object ids have changed").await;

    // The relay would have taken over the inherited lease by now.
    await_row_count(&copy, "outbox_worker WHERE lease_until > now()", 0).await;
    assert_eq!(sent(&copy).await, ["real"]);
    assert!(query_column(&copy, "SELECT group_id FROM countersign.inbox_group").await.is_empty());

    run_audited(&copy, "outbox claim --approval CHG-1");

    // The original's event, and the copy's ten.
    staging.await_applied(11).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_without_a_sign_is_refused_until_its_original_is_gone() {
    let mut server = Server::start("postgres", &[]);
    let brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
    let original = TestApp::on(server.url().await, brokers).await;
    original.prepare();

    let production = Billing::subscribe(&original, "").await;
    let serving = original.serve_fast();
    original.append(0..1).await;
    production.receives(1).await;
    await_row_count(&original, "inbox_consumption", 1).await;

    // This also restarts the original's server under its running process.
    let mut clone = Server::start_on(server.copy().await, "postgres", &[]);
    // Its consumer then leaves the group and rejoins.
    // A copy is detected only while that consumer is a member.
    original.append(1..2).await;
    production.receives(2).await;
    await_row_count(&original, "inbox_consumption", 2).await;

    let mut copy = TestApp::new().await;
    copy.url = testkit::postgres::url(&clone.url().await, &original.topic);
    copy.edit(&copy.topic, &original.topic);
    hide_signs(&copy).await;
    let staging = Billing::subscribe(&copy, "").await;
    append(&copy, "shop.order.placed", "test", "test", ORDER).await;
    let _refused = copy.serve_fast();

    let text = await_finding(&copy, "DATABASE_COPY").await["text"].to_string();
    assert!(text.contains("countersign outbox detach"), "{text}");
    // The subscription can report the refusal a moment before the relay does.
    eventually("the copy is not ready", async || {
        (!copy.output(&["describe"]).status.success()).then_some(())
    })
    .await;

    original.append(2..61).await;
    production.receives(61).await;
    assert!(staging.ids().is_empty());
    assert!(!sent(&copy).await.contains(&"test".to_owned()));
    assert!(!serving.log().contains("DATABASE_COPY"));

    // Stop the original, so that the copy takes over as a restored database would.
    // The update shortens the delay.
    assert_eq!(serving.stop().await, Some(0));

    let shorten = "UPDATE countersign.inbox_group SET refused_since = rival_seen_at";
    sql(&copy, shorten).await;
    eventually("the restore continues", async || staging.ids().contains("test").then_some(()))
        .await;

    // The copy lacks the 60 events that the original committed after the copying, so it reports
    // their records.
    await_row_count(&copy, "outbox_discrepancy WHERE kind = 'UNEXPLAINED'", 60).await;
    await_finding(&copy, "UNEXPLAINED_RECORDS").await;
    run_audited(&copy, "reconciliation acknowledge --kind UNEXPLAINED");
    await_ready(&copy).await;
}

/// Detaching gives the copy a new store id, and with it a consumer group of its own. It holds the
/// inherited event `pending`, which the original sends, until an operator requeues it. Detaching a
/// database that is in service is rejected unless `--confirm` has its store id.
#[tokio::test(flavor = "multi_thread")]
async fn a_refused_logical_copy_becomes_independent_when_it_is_detached() {
    let original = TestApp::ready().await;
    let production = Revenue::start(&original, configuration(&original));
    let _relay = original.serve();
    append(&original, "shop.order.placed", "applied", "a", ORDER).await;
    production.await_applied(1).await;
    run_audited(&original, "outbox pause --all");
    append(&original, "shop.order.placed", "pending", "a", ORDER).await;

    let copy = logical_copy(&original).await;
    run_audited(&original, "outbox unpause --all");
    use_least_privilege(&copy).await;
    run_audited(&copy, "outbox unpause --all");

    // The copy's profile has no subscription, so its relay knows the group only from the database.
    copy.edit(&format!("\"{}\"", copy.topic), &format!("\"{}\"", original.topic));
    let _refused = copy.serve_fast();
    await_finding(&copy, "DATABASE_COPY").await;
    let staging = Revenue::start(&copy, configuration(&original));
    staging.await_refusal().await;
    production.await_applied(2).await;
    assert_eq!(sent(&copy).await, ["applied"]);

    let message = assert_rejected(&original, "outbox detach --approval CHG-1");
    assert!(message.contains("may be the original"), "{message}");
    let message = assert_rejected(&original, "outbox detach --approval CHG-1 --confirm 0");
    assert!(message.contains("is not 0"), "{message}");
    assert!(assert_rejected(&copy, "outbox detach").contains("approval"));

    run_audited(&copy, "outbox detach --approval CHG-1 --keep-topics");
    run_audited(&copy, "subscriptions unpause revenue");
    let audit = audit_details(&copy, "detach_outbox").await.remove(0);
    let id = audit["storeId"].as_str().unwrap();
    assert_ne!(audit["formerStoreId"], id);
    assert_eq!(audit["heldEvents"], 1, "{audit}");

    // Both consumers now get every event, and the held event blocks no later one of its aggregate.
    append(&copy, "shop.order.placed", "later", "a", ORDER).await;
    staging.await_applied(2).await;
    production.await_applied(3).await;
    let groups = query_column(&copy, "SELECT group_id FROM countersign.inbox_group").await;
    assert_eq!(groups, [format!("{}.{id}", original.topic)]);
    assert_eq!(sent(&copy).await, ["applied", "later"]);
    assert!(copy.run(&["events", "list"]).contains("pending"));

    run_audited(&copy, "events requeue pending");
    wait_until_delivered(&copy).await;
    assert_eq!(sent(&copy).await, ["applied", "later", "pending"]);

    await_ready(&copy).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_detached_copy_with_its_own_topic_receives_nothing_from_production() {
    let original = TestApp::ready().await;
    let production = Billing::subscribe(&original, "").await;
    let _relay = original.serve_fast();
    append(&original, "shop.order.placed", "before", "a", ORDER).await;
    production.receives(1).await;
    await_row_count(&original, "outbox_topic", 1).await;

    let copy = logical_copy(&original).await;
    append(&original, "shop.order.placed", "production", "a", ORDER).await;
    production.receives(2).await;

    let staging = Billing::subscribe(&copy, "").await;
    run_audited(&copy, "outbox detach --approval CHG-1");
    // The copy has inherited the lease of production's relay.
    await_row_count(&copy, "outbox_worker WHERE lease_until > now()", 0).await;
    copy.run(&["contracts", "publish"]);
    run_audited(&copy, "subscriptions unpause billing");
    append(&copy, "shop.order.placed", "staging", "a", ORDER).await;
    let _staging = copy.serve_fast();

    // A subscription that followed a move would finish production's topic before its own.
    staging.receives(1).await;
    assert_eq!(staging.ids(), ["staging".to_owned()].into());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_original_displaces_its_copy_unless_the_copy_is_claimed() {
    let original = TestApp::ready().await;
    let production = Revenue::start(&original, configuration(&original));
    production.await_all_partitions().await;
    production.stop().await;
    let copy = logical_copy(&original).await;
    hide_signs(&copy).await;
    let restored = Revenue::start(&copy, configuration(&original));
    restored.await_all_partitions().await;

    let production = Revenue::start(&original, configuration(&original));
    restored.await_refusal().await;
    production.await_all_partitions().await;

    run_audited(&copy, "outbox claim --approval CHG-1");
    production.await_refusal().await;
    restored.await_all_partitions().await;
    let audit = audit_details(&copy, "claim_outbox").await;
    assert_eq!(audit[0]["groups"][0], original.topic);
}

/// The copy runs a relay but no consumer, so it never joins the group. It may publish while the
/// group is empty, but its relay keeps inspecting the group and stops when the original's consumer
/// returns.
#[tokio::test(flavor = "multi_thread")]
async fn a_returning_original_stops_a_copy_that_has_not_joined_its_group() {
    let original = TestApp::ready().await;
    let production = Revenue::start(&original, configuration(&original));
    production.await_all_partitions().await;
    production.stop().await;
    let copy = logical_copy(&original).await;
    hide_signs(&copy).await;
    use_least_privilege(&copy).await;

    let setting = |app: &TestApp| format!("\"{}\"", app.topic);
    copy.edit(&setting(&copy), &setting(&original));
    let _staging = copy.serve_fast();
    append(&copy, "shop.order.placed", "alone", "a", ORDER).await;
    wait_until_delivered(&copy).await;

    let production = Revenue::start(&original, configuration(&original));
    await_finding(&copy, "DATABASE_COPY").await;
    production.await_all_partitions().await;
}

/// A killed consumer stays in its group until its session expires. Its replacement must not mistake
/// it, or a member of another program, for a consumer of another database.
#[tokio::test(flavor = "multi_thread")]
async fn members_without_a_rank_and_crashed_members_are_not_copies() {
    let app = TestApp::ready().await;
    let _billing = Billing::subscribe(&app, "").await;
    let store = PostgresStore::new(app.url.parse().unwrap(), 1);
    let id = store.store_id().await.unwrap();

    // A member of another program, whose client id has no rank.
    let unranked: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &app.brokers)
        .set("group.id", format!("{}.billing.{id}", app.topic))
        .set("client.id", "countersign")
        .set("partition.assignment.strategy", "cooperative-sticky")
        .create()
        .unwrap();
    unranked.subscribe(&[&app.topic]).unwrap();

    let await_owned_partitions = async |partitions| {
        eventually("the group has rebalanced", async || {
            drop(unranked.poll(Duration::ZERO));
            (unranked.assignment().unwrap().count() == partitions).then_some(())
        })
        .await;
    };

    // It owns all six partitions, until it shares them with the new process.
    await_owned_partitions(6).await;
    let mut crashed = app.serve();
    await_owned_partitions(3).await;

    crashed.kill();
    let replacement = app.serve();
    await_ready(&app).await;
    assert_eq!(store.refusal().await.unwrap(), None);

    for log in [crashed.log(), replacement.log()] {
        assert!(!log.contains("DATABASE_COPY"), "{log}");
    }
}

/// A refused database may join the group once its rival has been absent for long enough. That takes
/// 10 seconds if the rival was seen only briefly, as a crashed member is until its Kafka session
/// expires, and up to 30 seconds if it stayed longer. The database then gets a new, later rank.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_outlasts_its_rival_only_if_the_rival_outlived_a_session() {
    let app = TestApp::migrated().await;
    let store = PostgresStore::new(app.url.parse().unwrap(), 1);
    // Reports the ranks of the group's members, or `None` if it was not inspected. Returns this
    // database's rank, or `None` if it is refused.
    let check_group = async |ranks: Option<&[i64]>, role| {
        let member = |&rank| RankedMember { rank, host: "/10.0.0.7".to_owned() };
        let members: Option<Vec<_>> = ranks.map(|ranks| ranks.iter().map(member).collect());
        let request = GroupCheck { group: "g", cluster: "c", members: members.as_deref(), role };
        store.check_group(request).await.unwrap()
    };

    let update = async |columns: &str| {
        let update = format!("UPDATE countersign.inbox_group SET {columns}");
        sql(&app, &update).await;
    };
    let (candidate, restart) = (GroupRole::Candidate, "instance = 'before the restart'");
    let first_rank = check_group(Some(&[]), candidate).await.unwrap();
    assert_eq!(check_group(Some(&[first_rank]), candidate).await, Some(first_rank));

    // After a restart of the server, a member is a rival until it confirms its rank or leaves.
    update(restart).await;
    assert_eq!(check_group(Some(&[first_rank]), candidate).await, None);
    assert_eq!(store.refusal().await.unwrap().unwrap().host, "10.0.0.7");
    assert_eq!(check_group(None, GroupRole::Member(first_rank)).await, Some(first_rank));
    assert_eq!(store.refusal().await.unwrap(), None);

    update(restart).await;
    assert_eq!(check_group(Some(&[first_rank]), candidate).await, None);
    assert_eq!(check_group(None, candidate).await, None);

    // The group is empty, but the refusal continues, because the rival may be about to rejoin.
    assert_eq!(check_group(Some(&[]), candidate).await, None);
    update("rival_seen_at = rival_seen_at - interval '10 s'").await;
    let second_rank = check_group(Some(&[]), candidate).await.unwrap();
    assert!(second_rank > first_rank);

    // A rival that was seen for an hour was alive and may only be restarting, so the longer delay
    // applies.
    assert_eq!(check_group(Some(&[first_rank]), candidate).await, None);

    update("refused_since = refused_since - interval '1 hour'").await;
    assert_eq!(check_group(Some(&[]), candidate).await, None);
    update("rival_seen_at = rival_seen_at - interval '30 s'").await;
    assert!(check_group(Some(&[]), candidate).await > Some(second_rank));
}
