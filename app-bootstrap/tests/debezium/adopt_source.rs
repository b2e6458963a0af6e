//! What an adoption remembers of its connector: the tables that it would read, and its slot's failover option.

use crate::adopt_fixture::{
    OUTBOX, audited, count, empty_scene, execute, exits, output, router_config,
};
use crate::scene::{Scene, Serving};
use serde_json::json;

fn tenant(schema: &str) -> String {
    format!(
        "CREATE SCHEMA {schema}; {}",
        OUTBOX.replace("outbox", &format!("{schema}.outbox"))
    )
}

fn plan(scene: &Scene, table: &str, options: &[&str]) -> String {
    let plan = [
        "adopt",
        "plan",
        table,
        "--topic",
        &scene.topic,
        "--brokers",
        &scene.brokers,
    ];
    exits(0, scene.command(&plan).args(options))
}

/// Plans `shop_a.outbox` from the file of a stopped connector, and returns the plan's output.
async fn planned(scene: &Scene, slot_options: &str) -> (Serving, String) {
    let (database, name) = (&mut scene.connect().await, &scene.topic);
    execute(
        database,
        &format!(
            "{}; CREATE PUBLICATION {name} FOR ALL TABLES",
            tenant("shop_a")
        ),
    )
    .await;
    execute(
        database,
        &format!("SELECT pg_create_logical_replication_slot('{name}', 'pgoutput'{slot_options})"),
    )
    .await;
    let config = router_config(
        scene,
        name,
        "",
        &[("table.include.list", r"shop_.*\.outbox")],
    );
    std::fs::write(scene.path().join("c.json"), json!(config.0).to_string()).unwrap();
    let said = plan(scene, "shop_a.outbox", &["--connector", "c.json"]);
    scene.run(&["migrate"]);
    (scene.serve_fast(), said)
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_new_table_that_the_connector_would_have_read() {
    let scene = &empty_scene().await;
    let (_relay, warning) = planned(scene, "").await;
    let apply = |table| exits(0, &mut audited(scene, &["apply", table]));
    let status = |code| exits(code, &mut scene.command(&["adopt", "status"]));
    let database = &mut scene.connect().await;
    apply("shop_a.outbox");
    execute(database, &tenant("billing")).await;
    status(0);

    execute(database, &tenant("shop_b")).await;
    // An unrelated change of the plan does not accept the table.
    plan(scene, "shop_a.outbox", &[]);
    apply("shop_a.outbox");
    let said = exits(7, &mut scene.command(&["status"]));
    assert!(said.contains("shop_b.outbox"), "{said}");
    assert!(warning.contains("? table.include.list"), "{warning}");

    plan(scene, "shop_b.outbox", &[]);
    apply("shop_b.outbox");
    assert!(status(7).contains("adopt acknowledge"));
    exits(0, &mut audited(scene, &["acknowledge", "shop_b.outbox"]));
    status(0);

    execute(database, &tenant("shop_archive")).await;
    status(7);
    plan(
        scene,
        "shop_a.outbox",
        &["--connector", "c.json", "--ignore", "table.include.list"],
    );
    apply("shop_a.outbox");
    status(0);
}

/// PostgreSQL 16 has no failover slots. `cargo xtask matrix` runs this on the later versions too.
#[tokio::test(flavor = "multi_thread")]
async fn a_failover_slot_is_recreated_as_one() {
    let scene = &empty_scene().await;
    let database = &mut scene.connect().await;
    let is_supported = count(
        database,
        "pg_settings WHERE name = 'sync_replication_slots'",
    )
    .await
        == 1;
    let _relay = planned(
        scene,
        if is_supported {
            ", failover => true"
        } else {
            ""
        },
    )
    .await;
    let crash = |action, step| {
        output(audited(scene, &[action, "shop_a.outbox"]).env("COUNTERSIGN_TEST_KILL_AFTER", step))
    };
    let drop_slot = "SELECT pg_drop_replication_slot(current_database())";

    crash("apply", "stop-connector");
    execute(database, drop_slot).await;
    let abort = exits(
        0,
        &mut scene.command(&[
            "cutover",
            "abort",
            "--reference",
            "CHG-1",
            "--reason",
            "test",
        ]),
    );

    exits(0, &mut audited(scene, &["apply", "shop_a.outbox"]));
    crash("revert", "create-slot");
    let failover = "pg_replication_slots s WHERE slot_name = current_database() AND to_jsonb(s) -> 'failover' = 'true'";
    let has_failover = count(database, failover).await == 1;
    execute(database, drop_slot).await;
    assert_eq!(has_failover, is_supported);
    assert_eq!(
        abort.contains("ALTER_REPLICATION_SLOT"),
        is_supported,
        "{abort}"
    );
}
