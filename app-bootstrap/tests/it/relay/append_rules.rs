//! Once published, `sequence = "required"` rejects an append without a sequence, and
//! `unvalidated-payloads = "refuse"` rejects one without `schema_sha256`, by which a writer
//! declares that it validated the payload. `request-ids = "normalize"` rewrites an invalid
//! correlation or causation id instead of rejecting it with SQLSTATE `CS001`. `aggregate-lock = "off"`
//! lets an aggregate's writers append at the same time.

use crate::app::TestApp;
use crate::inbox::topics::fixture::audit_details;
use crate::wire::{PAYLOAD, add_contract, configure, sql};
use sqlx::Connection as _;
use sqlx::postgres::PgDatabaseError;

const PLACED: &str = "shop.order.placed";

#[derive(Clone, Copy, PartialEq, Eq)]
enum SchemaHash {
    Passed,
    Omitted,
}

/// Tries an append and rolls it back. Returns the arguments that its rejection names as missing.
async fn missing_arguments(
    app: &TestApp,
    contract: &str,
    sequence: Option<i64>,
    schema_hash: SchemaHash,
) -> Vec<String> {
    let is_validated = schema_hash == SchemaHash::Passed;
    let append = "SELECT countersign.append($1, 'a', $2, $3, schema_sha256 => \
                  (SELECT schema_sha256 FROM countersign.outbox_contract WHERE contract_id = $1 AND $4))";
    let append = sqlx::query(append).bind(contract).bind(PAYLOAD).bind(sequence).bind(is_validated);
    let mut connection = app.connect().await;
    let mut tx = connection.begin().await.unwrap();
    let Err(error) = append.execute(&mut *tx).await else {
        return Vec::new();
    };

    let error = error.into_database_error().unwrap().downcast::<PgDatabaseError>();
    assert_eq!(error.code(), "CS001", "{error}");
    let findings = error.detail().unwrap().lines();
    findings.map(|line| line.split_once(": missing;").unwrap().0.to_owned()).collect()
}

/// Runs a command with only the privileges of a role. Returns whether it succeeded, and its output.
pub(crate) fn run_as(app: &TestApp, role: &str, arguments: &[&str]) -> (bool, String) {
    let url = format!("{}?options=-c%20role%3Dcountersign_{role}", app.url);
    let output = app.command(arguments).env("DATABASE_URL", url).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_appends_without_a_sequence_or_schema_hash_once_published() {
    let app = TestApp::ready().await;
    let publish = || {
        let (succeeded, output) = run_as(&app, "operator", &["contracts", "publish"]);
        assert!(succeeded, "{output}");
    };

    let file = app.path().join(format!("messaging/contracts/{PLACED}.v1.toml"));
    let terms = std::fs::read_to_string(&file).unwrap();
    let set_sequence =
        |value: &str| std::fs::write(&file, format!("{terms}\nsequence = \"{value}\"\n")).unwrap();
    set_sequence("yes");
    let (_, output) = run_as(&app, "operator", &["contracts", "publish"]);
    assert!(output.contains("`sequence`: must be `required`"), "{output}");

    // Until they are published, `preflight` reports the two rules, and appends ignore them.
    set_sequence("required");
    configure(&app, "unvalidated-payloads = \"refuse\"");
    let (_, output) = run_as(&app, "relay", &["preflight"]);
    let expected = "! append rules: not published: `sequence` of shop.order.placed.v1, destinations.shop-events.unvalidated-payloads;";
    assert!(output.contains(expected), "{output}");
    assert_eq!(missing_arguments(&app, PLACED, None, SchemaHash::Omitted).await, [""; 0]);

    publish();
    // A new contract inherits its destination's rule. The rules must also survive a freeze of the
    // outbox, which rebuilds the routing rows that an append reads.
    add_contract(&app, "clinic.booked", "");
    publish();
    for admission in ["FROZEN", "OPEN"] {
        sql(&app, &format!("UPDATE countersign.outbox_gate SET admission = '{admission}'")).await;
    }

    let (succeeded, output) = run_as(&app, "relay", &["preflight"]);
    assert!(succeeded, "{output}");

    // Only `PLACED` requires a sequence, and both contracts require the schema's hash.
    for (contract, sequence, schema_hash, expected) in [
        (PLACED, None, SchemaHash::Omitted, &["sequence", "schema_sha256"][..]),
        (PLACED, None, SchemaHash::Passed, &["sequence"]),
        (PLACED, Some(0), SchemaHash::Omitted, &["schema_sha256"]),
        (PLACED, Some(0), SchemaHash::Passed, &[]),
        ("clinic.booked", None, SchemaHash::Omitted, &["schema_sha256"]),
        ("clinic.booked", None, SchemaHash::Passed, &[]),
    ] {
        assert_eq!(
            missing_arguments(&app, contract, sequence, schema_hash).await,
            expected,
            "{contract}"
        );
    }

    // This prefix marks the contract of an application's own outbox table that the relay has
    // adopted. Its rows are not validated, so the destination cannot require that.
    let adopted = format!("{}orders", application_core::debezium::adopt::CONTRACT_PREFIX);
    add_contract(&app, &adopted, "");
    let (_, output) = run_as(&app, "operator", &["contracts", "publish"]);
    assert!(output.contains("belongs to an adopted table"), "{output}");

    set_sequence("optional");
    app.edit("\"refuse\"", "\"allow\"");
    publish();
    assert_eq!(missing_arguments(&app, PLACED, None, SchemaHash::Omitted).await, [""; 0]);

    // Each rule is audited twice: when it is turned on, and when it is turned off.
    let audited = "SELECT string_agg(act, ' ' ORDER BY number) FROM countersign.outbox_audit WHERE act LIKE 'require%'";
    let audited =
        sqlx::query_scalar::<_, String>(audited).fetch_one(&mut app.connect().await).await;
    assert_eq!(audited.unwrap(), ["require_validation require_sequence"; 2].join(" "));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_published_setting_turns_the_aggregates_lock_off_and_on() {
    let app = TestApp::ready().await;
    let file = app.path().join(format!("messaging/contracts/{PLACED}.v1.toml"));
    let terms = std::fs::read_to_string(&file).unwrap();
    let set_lock = |value: &str| {
        std::fs::write(&file, format!("{terms}\naggregate-lock = \"{value}\"\n")).unwrap();
    };
    let publish = || {
        let (_, output) = run_as(&app, "operator", &["contracts", "publish"]);
        output
    };
    // Whether an append to an aggregate waits for another transaction that has appended to it.
    let second_writer_waits = async || {
        let (mut first, mut second) = (app.connect().await, app.connect().await);
        let append =
            || sqlx::query("SELECT countersign.append($1, 'a', $2)").bind(PLACED).bind(PAYLOAD);
        let mut open = first.begin().await.unwrap();
        append().execute(&mut *open).await.unwrap();

        sqlx::raw_sql("SET lock_timeout = '50ms'").execute(&mut second).await.unwrap();
        let result = append().execute(&mut second).await;
        open.rollback().await.unwrap();
        result.is_err_and(|error| error.to_string().contains("another open transaction"))
    };

    set_lock("no");
    assert!(publish().contains("`aggregate-lock`: must be `on`"));

    set_lock("off");
    let (_, output) = run_as(&app, "relay", &["preflight"]);
    assert!(
        output.contains("not published: `aggregate-lock` of shop.order.placed.v1;"),
        "{output}"
    );
    assert!(second_writer_waits().await);

    publish();
    // The setting must survive a freeze, which rebuilds the routing rows that an append reads.
    for admission in ["FROZEN", "OPEN"] {
        sql(&app, &format!("UPDATE countersign.outbox_gate SET admission = '{admission}'")).await;
    }
    assert!(!second_writer_waits().await);

    set_lock("on");
    add_contract(&app, "shop.order.seen", "ordering = \"none\"");
    publish();
    assert!(second_writer_waits().await);
    let (succeeded, output) = run_as(&app, "relay", &["preflight"]);
    assert!(succeeded, "{output}");

    let audited = audit_details(&app, "set_aggregate_lock").await;
    assert_eq!(Vec::from_iter(audited.iter().map(|entry| &entry["enabled"])), [false, true]);
}

/// `init` writes `request-ids = "normalize"`. Each case is an invalid id and the sanitized prefix
/// of its replacement, which ends with 16 hex digits of the original's SHA-256. A valid id is
/// unchanged.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_project_accepts_any_request_id() {
    let app = TestApp::ready().await;
    let mut connection = app.connect().await;
    let append = |id| {
        let append =
            "SELECT countersign.append($1, 'a', $2, correlation_id => $3, causation_id => $3)";
        sqlx::query(append).bind(PLACED).bind(PAYLOAD).bind(id)
    };

    // An id may have 128 bytes. The replacement of a longer one keeps the first 64.
    let (long, cut) = ("x".repeat(129), "x".repeat(64) + "-");
    let cases = [
        ("Root=1-6a1b-00aa", "Root_1-6a1b-00aa-"),
        ("Qm9v+2Zz/A==", "Qm9v_2Zz_A__-"),
        ("_x7Tq", "x7Tq-"),
        ("주문\"", ""),
        ("", ""),
        (&long, &cut),
    ];
    for id in cases.iter().map(|(id, _)| *id).chain(["valid:1"]) {
        append(id).execute(&mut connection).await.unwrap();
    }

    let _relay = app.serve();
    let records = app.records(cases.len() + 1).await;
    for ((id, prefix), record) in cases.iter().zip(&records) {
        let hash = domain_core::hashing::Sha256Digest::of(id.as_bytes()).to_hex();
        assert_eq!(record["correlationId"], format!("{prefix}{}", &hash[..16]));
        assert_eq!(record["causationId"], record["correlationId"]);
    }
    assert_eq!(records[cases.len()]["correlationId"], "valid:1");

    app.edit("request-ids = \"normalize\"", "");
    app.run(&["contracts", "publish"]);
    let error = append("_x7Tq").execute(&mut connection).await.unwrap_err();
    assert_eq!(error.as_database_error().unwrap().code().unwrap(), "CS001");
}
