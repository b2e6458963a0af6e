//! A NATS operation is rejected if its request exceeds the server's `max_payload`, or the server is
//! older than its contract allows. Readiness and `status` fail while the JetStream consumer for its
//! results is missing.
//!
//! A `Site` is a copy of the example with its own NATS server. Its methods that take an exit code
//! run a command and assert that code. `inspect` sends a request to each of three peers,
//! `approveSite` starts with `inspect`, and the edits `REQUEST` add the single request `getPlan`.

use super::{INPUT, REQUEST, Site, get};
use crate::server::{Nats, VERSIONS, until};
use crate::{EXIT_PROBLEM_FOUND, EXIT_REJECTED, bundle, capture};
use serde_json::json;
use testkit::service::app::TestApp;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

const EXIT_SUCCESS: i32 = 0;

#[test]
fn a_request_above_max_payload_is_rejected_and_leaves_its_key_unused() {
    let mut site = Site::new(&REQUEST);
    site.nats = Nats::configured(NEWEST_SERVER, "max_payload: 4096");
    site.configure("");
    site.provision();

    // The first payload fits in 4,096 bytes, but not together with its headers.
    let nearly_too_long = "x".repeat(3900);
    let too_long = json!("x".repeat(5000)).to_string();
    let input = INPUT.replace("hall 7", &nearly_too_long);
    for arguments in [
        &["inspect", "--input", &input][..],
        &["approveSite", "--input", &input],
        &["getPlan", "--input", &too_long, "--parameter=peer=ada"],
    ] {
        let rejected = site
            .operation(EXIT_REJECTED, &[&["start", "--key=a", "--no-wait"], arguments].concat());
        assert!(
            rejected.err.contains("RUN_INPUT") && rejected.err.contains("max_payload of 4096"),
            "{}",
            rejected.err
        );
    }

    // The key is still free, and the stream has only this operation's requests to its three peers.
    site.operation(EXIT_SUCCESS, &["start", "inspect", "--key=a", "--no-wait", "--input", INPUT]);
    let stream = site.nats.answer("STREAM.INFO.CREW", &json!({}));
    assert_eq!(stream["state"]["messages"], 3);
}

#[test]
fn a_server_below_the_minimum_version_is_refused() {
    let site = Site::new(&[[PLANNER, "ServerVersion: 2.11.0", "ServerVersion: 2.999.0"]]);
    // This must name the version of `NEWEST_SERVER`, which every `Site` runs.
    let refusal = "nats-server 2.15.1 is older than the minimumServerVersion 2.999.0";
    let url = site.nats.url();
    for mode in ["--plan", "--apply"] {
        let arguments = ["provision", "plant", mode, "--value=peer=ada", "--server", &url];
        let refused = bundle(&site.plant, &arguments);
        assert_eq!(refused.code, Some(1));
        assert!(refused.out.contains(refusal), "{}", refused.out);
    }
    assert_eq!(site.nats.answer("STREAM.NAMES", &json!({}))["total"], 0);

    let start = ["operation", "start", "inspect", "--key=a", "--input", INPUT];
    let refused = capture(&mut site.command(&start));
    assert!(refused.err.contains(refusal), "{}", refused.err);
    assert_eq!(
        (refused.code, site.operation(EXIT_SUCCESS, &["list"]).out),
        (Some(1), String::new())
    );

    // `get` returns `None` for every status but 200.
    let [port] = testkit::ports::reserve();
    site.configure(&format!("[metrics]\nlisten = '127.0.0.1:{port}'"));
    let _serve = site.spawn(&["serve"]);
    site.wait_for_log(refusal);
    until("serve listens", || get(port, "/livez"));
    assert_eq!(get(port, "/readyz"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_is_not_ready_without_its_result_consumer() {
    let (site, app, [port]) = (Site::new(&[]), TestApp::ready().await, testkit::ports::reserve());
    site.provision();
    let file = app.path().join("countersign.toml");
    let profile = format!(
        "{}\n[metrics]\nlisten = '127.0.0.1:{port}'\n[nats]\nbundle = {:?}\nservers = ['{}']\n",
        std::fs::read_to_string(&file).unwrap(),
        site.plant.folder(),
        site.nats.url()
    );
    std::fs::write(file, profile).unwrap();

    // This process runs both an outbox's relay and the operations. Losing the consumer makes it
    // unready as a whole, while its relay stays ready.
    let _serve = app.serve_fast();
    until("serve is ready", || get(port, "/readyz"));
    site.nats.answer("CONSUMER.DELETE.CREW.planner", &json!({}));
    until("serve is not ready", || get(port, "/readyz").is_none().then_some(()));
    assert!(get(port, "/readyz/relay").is_some());
}

#[test]
fn status_needs_only_the_nats_settings() {
    let site = Site::new(&[]);
    let unprovisioned = capture(&mut site.command(&["status"]));
    assert_eq!(unprovisioned.code, Some(EXIT_PROBLEM_FOUND), "{}", unprovisioned.err);
    assert!(unprovisioned.out.contains("bundle provision"));
    site.provision();
    let ready = capture(&mut site.command(&["--json", "status"]));
    assert_eq!((ready.code, ready.out.trim()), (Some(0), r#"{"healthy":true,"reason":null}"#));
    let refused = capture(&mut site.command(&["inbox", "list"]));
    assert!(refused.err.contains("configures only NATS"), "{}", refused.err);
}

#[test]
fn status_names_a_change_to_the_executors_tables() {
    let (site, name) = (Site::new(&[]), testkit::unique_name("executor"));
    site.provision();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(testkit::postgres::create_migrated(&name));

    let admin = testkit::postgres::url(&testkit::postgres::server(), &name);
    let execute = |sql: &str| runtime.block_on(testkit::postgres::execute(&admin, sql));
    execute(&format!("CREATE ROLE {name} LOGIN PASSWORD 'test' IN ROLE countersign_executor"));
    site.configure(&format!(
        "database = 'postgres://{name}:test@{}'",
        admin.split_once('@').unwrap().1
    ));

    // `status` must print the statement that undoes each change.
    for (change, undo) in [
        ("ENABLE ROW LEVEL SECURITY", "DISABLE ROW LEVEL SECURITY"),
        ("SET UNLOGGED", "SET LOGGED"),
    ] {
        execute(&format!("ALTER TABLE countersign.interaction_entry {change}"));
        let undo = format!("ALTER TABLE countersign.interaction_entry {undo}");
        assert!(site.status(EXIT_PROBLEM_FOUND).contains(&undo));

        execute(&undo);
        site.status(EXIT_SUCCESS);
    }
    runtime.block_on(testkit::postgres::drop_database(&name));
}
