//! Situations in which an event is rightly absent from an inbox, and must raise no alarm.

use super::{balances, events, open_writer, scene, status};
use crate::inbox::topics::fixture::{Billing, rows, texts};
use crate::scene::{Scene, eventually};
use crate::wire::{sql, wait_for};
use sqlx::Executor as _;

/// Logs every discrepancy, so that one that ends by itself is noticed too.
async fn log_alarms(scene: &Scene) {
    let log = "CREATE TABLE public.alarm (text text); \
               CREATE FUNCTION public.alarm() RETURNS trigger LANGUAGE plpgsql AS \
                   'BEGIN INSERT INTO public.alarm VALUES (new::text); RETURN NULL; END'; \
               CREATE TRIGGER alarm AFTER INSERT ON countersign.outbox_discrepancy FOR EACH ROW EXECUTE FUNCTION public.alarm()";
    sql(scene, log).await;
}

async fn assert_no_alarm(scene: &Scene) {
    assert_eq!(texts(scene, "TABLE public.alarm").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_dead_letters_tenants_and_open_transactions_in_two_processes() {
    let scene = scene().await;
    log_alarms(&scene).await;
    let letters = format!("{}.dead", scene.topic);
    scene.create_topic(&letters, 1).await;
    let billing = Billing::subscribe(&scene, &format!("dead-letter-topic = \"{letters}\"")).await;
    billing.respond(|event| if event["eventId"] == "e-2" { 422 } else { 200 });
    let mut writer = open_writer(&scene, 1).await;
    let _serving = [scene.serve_fast(), scene.serve_fast()];
    sql(&scene, &events(2, 3)).await;
    sql(
        &scene,
        &events(4, 5).replace("event_id =>", "tenant_id => 'acme', event_id =>"),
    )
    .await;
    billing.receives(3).await;
    rows(&scene, "inbox_dead_letter", 1).await;
    wait_for(
        &scene,
        "EXISTS (SELECT FROM countersign.outbox_account WHERE writers <> '{}')",
    )
    .await;
    assert_eq!(status(&scene).1["accounts"][0]["state"], "CHECKING");

    writer.execute("COMMIT").await.unwrap();
    billing.receives(4).await;
    balances(&scene, 2).await;
    assert_no_alarm(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_subscriptions_that_cannot_be_checked() {
    let scene = scene().await;
    let topic = &scene.topic;
    // What a consumer of an earlier release, and one of another outbox, leave in the database.
    let attach = format!(
        "INSERT INTO countersign.inbox_subscription (consumer_id, topic, group_id) \
         VALUES ('released', '{topic}', 'a'), ('foreign', 'elsewhere', 'b')"
    );
    sql(&scene, &attach).await;
    sql(&scene, &events(1, 1)).await;
    let _serving = scene.serve_fast();
    eventually("the publication is checked", async || {
        (status(&scene).1["accounts"][0]["state"] == "CHECKED").then_some(())
    })
    .await;
    let text = scene.run(&["reconciliation", "status"]);
    for line in [
        "NOT_CHECKED    shop-events -> released\n  not checked: its consumer has not recorded its contracts",
        "NOT_CHECKED    foreign\n  not checked: its topic is not a destination of this outbox",
    ] {
        assert!(text.contains(line), "{text}");
    }
}
