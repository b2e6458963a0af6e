//! `adopt plan` reads a Debezium connector's configuration, and plans how the relay will produce
//! the same records. It must read each file format and setting as Debezium does, and never print a
//! secret. In its output, `!` marks a setting that blocks the plan, and `?` a warning.

use crate::adopt_fixture::{OUTBOX, empty_app, execute, run_expecting_exit};
use crate::app::TestApp;
use serde_json::{Value, json};

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

// One connector in three formats: for Kafka Connect, for Debezium Server and as Strimzi resources.
// It routes the aggregate type `Order` to the topic `shop.Order`.
const CONNECT: &str = include_str!("connectors/connect.properties");
const SERVER: &str = include_str!("connectors/application.properties");
const STRIMZI: &str = include_str!("connectors/strimzi.yaml");

async fn app_with_outbox_table() -> TestApp {
    let app = empty_app().await;
    let setup = format!(
        "{OUTBOX}; INSERT INTO outbox VALUES (gen_random_uuid(), 'Order', 'k', 'T', '1'); ALTER TABLE outbox ADD at timestamp; \
         CREATE TABLE beat (at timestamp); CREATE PUBLICATION dbz_publication FOR ALL TABLES"
    );
    execute(&mut app.connect().await, &setup).await;
    app
}

/// Writes `text` to the file `name`, runs `adopt plan` on it, asserts the exit code and returns the
/// output. The file can refer to the variables `STAGE` (`live`) and `PASSWORD` (`hunter2`).
#[track_caller]
fn plan(app: &TestApp, code: i32, name: &str, text: &str) -> String {
    std::fs::write(app.path().join(name), text).unwrap();
    let mut plan =
        app.command(&["adopt", "plan", "outbox", "--connector", name, "--brokers", &app.brokers]);
    let printed = run_expecting_exit(code, plan.env("STAGE", "live").env("PASSWORD", "hunter2"));
    assert!(!printed.contains("hunter2"), "{printed}");
    printed
}

#[tokio::test(flavor = "multi_thread")]
async fn every_file_format_gives_the_same_plan() {
    let app = app_with_outbox_table().await;
    let planned = |name: &str, text: &str| {
        plan(&app, EXIT_SUCCESS, name, text);
        let file = app.path().join("adoptions/public.outbox.json");
        let plan: Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
        std::fs::remove_file(file).unwrap();
        plan
    };
    let expected = planned("c.properties", CONNECT);
    let mapping = &expected["mapping"];
    assert_eq!(mapping["topics"], json!({ "shop.Order": "adopted.shop-order" }));
    assert_eq!(mapping["headers"][1]["name"], "catégorie");
    assert_eq!(mapping["encoding"], json!({ "converter": "json" }));

    let items: Vec<Value> = serde_saphyr::from_multiple(STRIMZI).unwrap();
    let list = json!({ "kind": "List", "items": items }).to_string();
    for (name, text) in [
        ("c.properties", CONNECT),
        ("application.properties", SERVER),
        ("c.yaml", STRIMZI),
        ("c.json", &list),
    ] {
        assert_eq!(planned(name, text), expected, "{name}");
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(planned("no-extension", &windows), expected, "{name}");
    }
}

/// Each case has an expression for the topic prefix, extra lines for the file, and the resulting
/// prefix. `${NAME:DEFAULT}` uses its default if the property is missing or empty, and a `%prod.`
/// property overrides the plain one. A property that refers to itself fails the plan.
#[tokio::test(flavor = "multi_thread")]
async fn resolves_debezium_servers_expressions_from_its_own_file() {
    let app = app_with_outbox_table().await;
    for (expression, lines, topic) in [
        ("${shop.stage:sandbox}", "shop.stage=eu", "eu"),
        ("${shop.stage:sandbox}", "shop.stage=", "sandbox"),
        (
            "${shop.stage}",
            "shop.stage=dev\n%prod.shop.stage=${shop.region}-1\nshop.region=us",
            "us-1",
        ),
        ("${shop.stage:${shop.region:none}}", "shop.region=asia", "asia"),
        // The variable STAGE takes precedence.
        ("${stage:sandbox}", "stage=file", "live"),
    ] {
        let file = SERVER.replace("${SHOP_TOPIC_PREFIX:shop}", expression) + lines;
        let printed = plan(&app, EXIT_SUCCESS, "application.properties", &file);
        assert!(printed.contains(&format!("topic    {topic}.Order")), "{printed}");
    }

    let cycle = SERVER.replace("SHOP_TOPIC_PREFIX", "shop.a") + "shop.a=${shop.a}${shop.a}";
    plan(&app, EXIT_FAILURE, "application.properties", &cycle);
}

#[tokio::test(flavor = "multi_thread")]
async fn explains_unusable_files_without_quoting_them() {
    let app = app_with_outbox_table().await;
    for (name, text, cause) in [
        ("c.yaml", "a: b\npassword: hunter2: x", "invalid YAML at line 2"),
        ("c.yaml", &format!("{STRIMZI}---\n{STRIMZI}"), "2 connectors"),
        ("c.properties", "a=b\npassword=\\uhunter2", "line 2"),
        ("c.properties", "connector.class='x'", "is in quotes"),
        ("c.properties", "hunter2", "no connector.class"),
        ("c.properties", &SERVER.replace("type=kafka", "type=redis"), "must be kafka"),
        ("c.properties", &format!("{SERVER}%prod.debezium.format.value=avro"), "! value.converter"),
    ] {
        let printed = plan(&app, EXIT_FAILURE, name, text);
        assert!(printed.contains(cause), "{printed}");
    }
}

/// A setting that Debezium ignores is only a warning. The plan fails if it cannot resolve a
/// placeholder, or if the relay would publish other rows or bytes than the connector.
/// `table.field.event.payload.id` selects the key only without `topic.prefix`, because Debezium 2.0
/// removed the former and added the latter.
#[tokio::test(flavor = "multi_thread")]
async fn judges_each_setting_as_debezium_does() {
    let app = app_with_outbox_table().await;
    std::fs::write(app.path().join("values"), "topic=from-file").unwrap();
    std::fs::write(app.path().join("latin"), b"password=hunter2\ntopic=caf\xE9").unwrap();

    // The exit code, the added settings and a part of the output.
    // `@` stands for the router's prefix.
    for (code, settings, verdict) in [
        (EXIT_SUCCESS, "@route.by.id=Id", "? transforms.route.route.by.id: Debezium 3.6 ignores"),
        (EXIT_SUCCESS, "internal.key.converter=x", "? internal.key.converter"),
        (
            EXIT_SUCCESS,
            "@route.topic.replacement=${env:STAGE}.${routedByValue}",
            "topic    live.Order",
        ),
        (EXIT_SUCCESS, "@route.topic.replacement=${file:values:topic}", "topic    from-file"),
        (
            EXIT_FAILURE,
            "slot.name=${file:latin:topic}",
            "cannot read latin: line 2 is not valid UTF-8",
        ),
        (EXIT_FAILURE, "slot.name=${vault:shop:slot}", "--set slot.name=VALUE"),
        (EXIT_FAILURE, "table.include.list=${env:NOT_SET}", "--set table.include.list=VALUE"),
        (EXIT_FAILURE, "@table.field.event.key=${env:PASSWORD}", "has no column ${...}"),
        (EXIT_SUCCESS, "@table.field.event.payload.id=type", "key      column aggregateid"),
        (EXIT_SUCCESS, "topic.prefix=\n@table.field.event.payload.id=type", "key      column type"),
        (
            EXIT_FAILURE,
            "time.precision.mode=connect\n@table.field.event.key=at",
            "worker's time zone",
        ),
        (EXIT_FAILURE, "key.converter.converter.encoding=UTF-16", "UTF-8"),
        (EXIT_FAILURE, "plugin.name=", "default is decoderbufs"),
        (EXIT_FAILURE, "skipped.operations=u,c", "skips inserts"),
        (EXIT_FAILURE, "schema.include.list=other", "skip the rows of public.outbox"),
        (EXIT_FAILURE, "table.include.list=public.outbox, PUBLIC.beat", "also match public.beat"),
        (
            EXIT_SUCCESS,
            "table.include.list=public.(outbox|beat)\nheartbeat.action.query=INSERT INTO beat(at) VALUES (now())",
            "? heartbeat",
        ),
    ] {
        let text = CONNECT.to_owned() + &settings.replace('@', "transforms.route.");
        let printed = plan(&app, code, "c.properties", &text);
        assert!(printed.contains(verdict), "{settings}: {printed}");
    }
}
