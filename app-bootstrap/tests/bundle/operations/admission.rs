//! A NATS operation that cannot succeed is rejected before any request is sent, and `status` or
//! `bundle check` explains why. The interaction `inspect` sends one request (a branch) to each of
//! three peers, and the pipeline `approveSite` starts with it.
//!
//! A `Site` is a copy of the example with its own NATS server, whose stream `CREW` stores the
//! requests. Its methods that take an exit code run a command and assert that code. To *admit* an
//! operation is to start it under an idempotency key, without waiting for its result.

use super::{INPUT, REQUEST, Site};
use crate::server::{Nats, VERSIONS};
use crate::{EXIT_PROBLEM_FOUND, EXIT_REJECTED, bundle, capture};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::hashing::Sha256Digest;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;
use time::format_description::well_known::Rfc3339;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

const EXIT_SUCCESS: i32 = 0;
const EXIT_FAILURE: i32 = 1;

/// Starts `sendNotice`, which publishes one message and involves no peer.
const START_NOTICE: [&str; 4] =
    ["start", "sendNotice", "--key=notice", r#"--input={"approvals":1}"#];

fn set_stream_limit(site: &Site, field: &str, value: u64) {
    let mut config = site.nats.answer("STREAM.INFO.CREW", &json!({}))["config"].clone();
    config[field] = value.into();
    assert_eq!(site.nats.answer("STREAM.UPDATE.CREW", &config)["config"][field], value);
}

/// Checks that the interaction and its pipeline are both rejected.
#[track_caller]
fn assert_rejected(site: &Site, code: i32, reason: &str) {
    for name in ["inspect", "approveSite"] {
        let error =
            site.operation(code, &["start", name, "--key=new", "--no-wait", "--input", INPUT]).err;
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn a_full_stream_rejects_new_operations_and_is_named_by_status() {
    let site = Site::new(&[]);
    site.provision();
    let id = site.admit("inspect", "old");
    let bytes = site.stored()["bytes"].as_u64().unwrap();

    // The stream has that operation's three requests, and each limit leaves no room for more.
    for (field, value) in [("max_msgs", 3), ("max_bytes", bytes + 100)] {
        set_stream_limit(&site, field, value);
        assert_rejected(&site, EXIT_FAILURE, "RUN_UNAVAILABLE: stream CREW is full");
        assert!(site.status(EXIT_PROBLEM_FOUND).contains("stream CREW is full"));
        // Repeating an admitted key needs no room.
        assert_eq!(site.admit("inspect", "old"), id);
        set_stream_limit(&site, field, 100_000);
    }

    site.status(EXIT_SUCCESS);
    site.admit("inspect", "new");
    // Only the two admitted operations have stored their three requests.
    assert_eq!(site.stored()["messages"], 6);
}

/// The executor may not read the stream's state, so it cannot reject an operation for a full
/// stream. A branch whose request the stream refused ends as `EXHAUSTED`, and one whose request was
/// stored but not answered as `INDETERMINATE`.
#[test]
fn without_stream_info_a_refused_request_is_admitted_and_ends_exhausted() {
    // `start` waits until every branch has ended, which takes only seconds.
    let mut site = Site::new(&[
        [PLANNER, "deadlineMs: 1800000", "deadlineMs: 3000"],
        [PLANNER, "settlementGraceMs: 60000", "settlementGraceMs: 1000"],
        [PLANNER, "waitFor: decision", "waitFor: settled"],
    ]);
    let users = json!([
        {"user": "admin", "password": "admin"},
        {"user": "planner", "password": "planner", "permissions": {"publish": {"deny": ["$JS.API.STREAM.INFO.*"]}}},
    ]);

    site.nats = Nats::configured(
        NEWEST_SERVER,
        &format!("no_auth_user: admin\nauthorization {{ users: {users} }}"),
    );

    site.configure("user = 'planner'\npassword = 'planner'");
    site.provision();
    set_stream_limit(&site, "max_msgs", 1);

    // The first operation fills the stream with one request, which a peer may have received.
    for (key, last) in [("a", "INDETERMINATE"), ("b", "EXHAUSTED")] {
        let failed = site.json(EXIT_FAILURE, &["start", "inspect", "--key", key, "--input", INPUT]);
        let mut states =
            [0, 1, 2].map(|index| failed["branches"][index]["state"].as_str().unwrap());
        states.sort_unstable();
        assert_eq!(states, ["EXHAUSTED", "EXHAUSTED", last], "{failed}");
    }

    let status = capture(&mut site.command(&["status"]));
    assert!(status.code == Some(0) && !status.err.contains("WARN"), "{}", status.err);
}

/// The principal is the identity under which operations start, and is `countersign` by default.
#[test]
fn a_revoked_principal_starts_nothing() {
    // The edits `REQUEST` add the single request `getPlan` to the example.
    let site = Site::new(&REQUEST);
    site.provision();
    site.configure("revoked = ['countersign']");
    let request = ["start", "getPlan", "--key=a", "--input=\"hall\"", "--parameter=peer=ada"];
    for arguments in [&START_NOTICE[..], &request] {
        assert!(site.operation(EXIT_REJECTED, arguments).err.contains("nats.revoked"));
    }
    assert_rejected(&site, EXIT_REJECTED, "RUN_AUDIENCE");
    assert_eq!(site.operation(EXIT_SUCCESS, &["list"]).out, "");
}

/// The aggregation combines the peers' results into the output's `approvals`. Either edit alone
/// makes its type differ from the schema's, while both together agree. `sendNotice` has no
/// aggregation, so it still runs.
#[test]
fn an_aggregation_that_cannot_fit_its_schema_is_rejected_before_any_request() {
    let array = [PLANNER, "approvals: {type: integer}", "approvals: {type: array}"];
    let list = [PLANNER, "count.v1", "list.v1"];

    for (edit, reason) in
        [(array, "count.v1 returns an integer"), (list, "list.v1 returns an array")]
    {
        let site = Site::new(&[edit]);
        site.provision();
        assert_rejected(&site, EXIT_REJECTED, reason);
        assert_eq!(site.stored()["messages"], 0);

        let checked = bundle(&site.plant, &["check", "plant"]);
        assert!(checked.code == Some(0) && checked.err.contains(reason), "{}", checked.err);
        assert!(site.status(EXIT_SUCCESS).contains(reason));

        let input = format!(
            "--input={}",
            json!({"approvals": if edit == array { json!([]) } else { json!(1) }})
        );
        site.operation(EXIT_SUCCESS, &["start", "sendNotice", "--key=a", &input]);
    }

    let site = Site::new(&[array, list]);
    site.provision();
    site.admit("approveSite", "a");
}

#[test]
fn check_warns_of_a_result_consumer_per_peer() {
    let site = Site::new(&[[
        PLANNER,
        "durable_name: planner, filter_subject: crew.*.answer",
        "durable_name: 'planner-{peer}', filter_subject: 'crew.{peer}.answer'",
    ]]);
    let remedy = "remove the placeholder from planner-{peer}";
    assert_rejected(&site, EXIT_FAILURE, remedy);
    let checked = bundle(&site.plant, &["check", "plant"]);
    assert!(checked.code == Some(0) && checked.err.contains(remedy), "{}", checked.err);
}

/// Production needs evidence: a signed document with the NATS permissions, which shows that only a
/// peer can publish its answers.
#[test]
fn status_reports_missing_expired_and_expiring_evidence() {
    let mut site = Site::new(&[]);
    let home = site.plant.folder().parent().unwrap().to_owned();
    let write = |name: &str, bytes: &[u8]| std::fs::write(home.join(name), bytes).unwrap();

    // A production profile connects over TLS.
    let tls = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    write("server.pem", tls.cert.pem().as_bytes());
    write("server.key", tls.signing_key.serialize_pem().as_bytes());
    let tls = json!({"cert_file": home.join("server.pem"), "key_file": home.join("server.key"), "timeout": 30});
    site.nats = Nats::configured(NEWEST_SERVER, &format!("tls: {tls}"));

    let url = site.nats.url().replace("nats:", "tls:");
    let provision = [
        "provision",
        "plant",
        "--apply",
        "--value=peer=ada",
        "--tls-ca=server.pem",
        "--server",
        &url,
    ];
    assert_eq!(bundle(&site.plant, &provision).code, Some(0));

    // The profile names no evidence.
    let profile = format!(
        "environment = 'production'\n[nats]\nbundle = 'plant'\nservers = ['{url}']\nca-file = 'server.pem'\n\
         groups.day.peers = ['ada']\n"
    );
    write("countersign.toml", profile.as_bytes());
    assert_rejected(&site, EXIT_REJECTED, "RUN_EVIDENCE");
    assert!(site.status(EXIT_PROBLEM_FOUND).contains("set nats.evidence"));

    // It names a file that does not exist yet.
    let arbitrary_seed = [7; 32];
    let key = Ed25519KeyPair::from_seed_unchecked(&arbitrary_seed).unwrap();
    // The prefix is the DER header of an Ed25519 public key.
    let public = format!("MCowBQYDK2VwAyEA{}", STANDARD.encode(key.public_key()));
    let profile = format!("{profile}evidence = 'evidence.json'\nevidence-keys = ['{public}']");
    write("countersign.toml", profile.as_bytes());
    assert!(site.status(EXIT_PROBLEM_FOUND).contains("cannot read nats.evidence"));

    // The file is signed and matches the bundle, but has expired.
    let lock = std::fs::read(site.plant.path("bundle.lock.json")).unwrap();
    let write_evidence_expiring_in_days = |days: i64| {
        let expiry = time::OffsetDateTime::now_utc() + time::Duration::days(days);
        let document = json!({
            "environment": "production", "binding": "plant", "bundleSha256": Sha256Digest::of(&lock).to_hex(),
            "systemId": "hub", "accountId": "PLANT", "issuer": "test", "expiresAt": expiry.format(&Rfc3339).unwrap(),
            "imports": [],
            "users": [{"name": "ada", "peer": "ada", "allowResponses": false, "publish": {"allow": ["crew.ada.answer"]}}],
        });
        let document = document.to_string().into_bytes();
        write("evidence.json", &document);
        write("evidence.json.sig", key.sign(&document).as_ref());
    };
    write_evidence_expiring_in_days(-1);
    assert!(site.status(EXIT_PROBLEM_FOUND).contains("evidence expired at"));

    // `status` marks a warning with `?`, and rounds the remaining time down.
    write_evidence_expiring_in_days(2);
    assert!(site.status(EXIT_SUCCESS).contains("? the NATS evidence expires in 47 hours"));
    write_evidence_expiring_in_days(60);
    assert!(!site.status(EXIT_SUCCESS).contains('?'));

    site.admit("inspect", "a");
}
