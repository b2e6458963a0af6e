//! The offline `bundle` commands must print their documented findings and exit codes: 1 for
//! findings, and 2 for an unusable path. A bundle is a folder of AsyncAPI contracts for NATS, and a
//! link pairs one contract's sender with another's receiver.

use crate::bundle;
use crate::plant::Plant;
use serde_json::Value;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file, and `[file, text]`
// writes a whole file. `sign` updates the hashes with which the files pin each other, and `lock`
// writes the bundle's lock file. A planner asks its peers, the workers, to approve a site.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const WORKER: &str = "worker/asyncapi/asyncapi.yaml";
const SHARED_SCHEMAS: &str = "shared/crew.yaml";

/// Makes the planner's channel `ask` allow longer peer names than the worker accepts: 30 bytes
/// instead of 20. Findings then quote a subject with a name of 21 bytes, and point to the link at
/// line 24, column 7 of the planner's contract.
fn allow_longer_peer_names(plant: &Plant) {
    plant.edit(&[PLANNER, "    Op: {kind", "    Member: {kind: token, alphabet: lower, first: letter, minLength: 2, maxLength: 30, prefix: ''}\n    Op: {kind"]);
    plant.edit(&[PLANNER, "ask: {parameters: {peer: Peer}}", "ask: {parameters: {peer: Member}}"]);
}

#[test]
fn the_worked_example_prints_its_documented_output() {
    let plant = Plant::new();
    let locked = bundle(&plant, &["lock", "plant"]);
    let (text, digest) = locked.out.trim_end().rsplit_once(' ').unwrap();
    assert_eq!(text, "plant/bundle.lock.json: 7 files, sha256");
    assert!(digest.len() == 64 && digest.bytes().all(|byte| byte.is_ascii_hexdigit()));

    let checked = bundle(&plant, &["check", "plant", "--expect", digest]);
    assert_eq!(
        checked.out,
        "2 contracts, 2 links, 1 interaction, 1 pipeline: verified offline\n\
         binding `plant` must enforce: only peer P may publish to crew.P.answer\n"
    );
    // The example has one warning, of two lines, which does not fail the check.
    assert_eq!((checked.code, checked.err.lines().count()), (Some(0), 2));
    assert!(checked.err.contains("Requests and results share stream CREW"));

    allow_longer_peer_names(&plant);
    // Until the bundle is locked again, the check prints only one finding, of two lines.
    assert_eq!(bundle(&plant, &["check", "plant"]).out.lines().count(), 2, "it is not locked");
    assert_eq!(bundle(&plant, &["lock", "plant"]).code, Some(0));

    let checked = bundle(&plant, &["check", "plant"]);
    assert_eq!(
        checked.out,
        "planner/asyncapi/asyncapi.yaml:24:7: LINK_SUBJECTS at /x-nats-contract/links/0\n  \
         sendAsk can publish to crew.aaaaaaaaaaaaaaaaaaaaa.ask, but onAsk accepts `peer` only up to 20 bytes. \
         Use the same address and token types on both sides.\n"
    );
    assert_eq!(checked.code, Some(1));
    assert!(bundle(&plant, &["check", "plant", "--expect", digest]).out.contains("LOCK_DIGEST"));
}

#[test]
fn findings_are_json_lines_and_sarif_with_the_repository_s_path() {
    let plant = Plant::new();
    allow_longer_peer_names(&plant);
    plant.lock().unwrap();
    let line: Value =
        serde_json::from_str(&bundle(&plant, &["check", "plant", "--json"]).out).unwrap();
    assert_eq!(line["code"], "LINK_SUBJECTS");
    assert_eq!((&line["line"], &line["column"]), (&24.into(), &7.into()));

    let sarif = bundle(&plant, &["check", "plant", "--format", "sarif"]);
    assert_eq!(sarif.code, Some(1));
    let sarif: Value = serde_json::from_str(&sarif.out).unwrap();
    let result = &sarif["runs"][0]["results"][0];
    assert_eq!(result["ruleId"], "LINK_SUBJECTS");

    let location = &result["locations"][0]["physicalLocation"];
    assert_eq!(location["artifactLocation"]["uri"], "plant/planner/asyncapi/asyncapi.yaml");
    assert_eq!(location["region"]["startLine"], 24);

    let rules = sarif["runs"][0]["tool"]["driver"]["rules"].as_array().unwrap();
    // SARIF lists every finding code as a rule.
    assert_eq!(rules.len(), 58);
}

/// The checker cannot prove that a peer id fits the edited schema of `site`.
/// `--runtime-schema-check` accepts that binding, and leaves the check to the executor.
#[test]
fn a_payload_that_may_not_fit_can_be_left_to_the_runtime() {
    let plant = Plant::new();
    plant.edit(&[SHARED_SCHEMAS, "Site: {type: string}", "Site: {type: string, minLength: 2}"]);
    plant.edit(&[PLANNER, "/site: {input: site}", "/site: {branch: peerId}"]);
    plant.lock().unwrap();
    assert!(bundle(&plant, &["check", "plant"]).out.contains("BINDING_UNPROVED"));
    let checked = bundle(&plant, &["check", "plant", "--runtime-schema-check"]);
    assert_eq!(checked.code, Some(0), "{}", checked.out);
}

#[test]
fn link_diff_and_topology_print_links_breaking_changes_and_the_graph() {
    let old = Plant::new();
    let new = Plant::new();
    allow_longer_peer_names(&new);
    new.edit(&[PLANNER, "sendNotice: {action: send", "sendSites: {action: send"]);

    // `link` says for each pair of operations whether they fit.
    let pairs = bundle(&new, &["link", "plant"]);
    assert_eq!(
        pairs.out,
        "urn:example:planner sendAsk -> urn:example:worker onAsk: linked, differs: sendAsk can publish to \
         crew.aaaaaaaaaaaaaaaaaaaaa.ask, but onAsk accepts `peer` only up to 20 bytes. Use the same address and token types on both sides.\n\
         urn:example:worker sendAnswer -> urn:example:planner onAnswer: linked, fits\n"
    );

    // `diff` fails for breaking changes, and passes for an unchanged bundle.
    let older = old.folder().to_str().unwrap();
    let changed = bundle(&new, &["diff", older, "plant"]);
    assert_eq!(changed.code, Some(1));
    assert_eq!(
        changed.out,
        "breaks: urn:example:planner: content changed, but the version is still 1.0.0\n\
         breaks: urn:example:planner sendAsk: now also matches crew.aaaaaaaaaaaaaaaaaaaaa.ask\n\
         breaks: urn:example:planner sendNotice: removed\n\
         urn:example:planner sendSites: added\n"
    );
    assert_eq!(bundle(&old, &["diff", older, "plant"]).code, Some(0));

    // `topology` prints a Mermaid graph.
    assert_eq!(
        bundle(&old, &["topology", "plant"]).out,
        "flowchart LR\n  app0[\"urn:example:planner 1.0.0\"]\n  app1[\"urn:example:worker 1.0.0\"]\n  \
         app0 -- \"crew.{peer}.ask by CREW\" --> app1\n  \
         app0 -- \"sites.inspected\" --> anyone((anyone))\n  \
         app1 -- \"crew.{peer}.answer by CREW\" --> app0\n"
    );
}

#[test]
fn diff_lists_changed_streams_and_consumers() {
    let (old, new) = (Plant::new(), Plant::new());
    for edit in [
        [PLANNER, "version: 1.0.0}", "version: 1.1.0}"],
        [PLANNER, "max_msgs: 100000", "max_msgs: 5"],
        [PLANNER, "max_deliver: 100", "max_deliver: 7"],
        [PLANNER, "durable_name: planner", "durable_name: chief"],
    ] {
        new.edit(&edit);
    }

    let older = old.folder().to_str().unwrap();
    let changed = bundle(&new, &["diff", older, "plant"]);
    assert_eq!(
        changed.out,
        "urn:example:planner: version changed from 1.0.0 to 1.1.0\n\
         urn:example:planner consumer answers: durable_name changed from \"planner\" to \"chief\"\n\
         urn:example:planner consumer answers: max_deliver changed from 100 to 7\n\
         urn:example:planner stream crew: max_msgs changed from 100000 to 5\n"
    );
    assert_eq!(changed.code, Some(0));

    new.edit(&[PLANNER, "    answers: {stream", "    replies: {stream"]);
    new.edit(&[PLANNER, "consumer: answers", "consumer: replies"]);
    let renamed = bundle(&new, &["diff", older, "plant"]).out;
    assert!(
        renamed.contains("consumer answers: removed\n")
            && renamed.contains("consumer replies: added\n"),
        "{renamed}"
    );
}

#[test]
fn diff_fails_for_a_renamed_interaction_in_a_new_version() {
    let old = Plant::new();
    let new = Plant::new();
    new.edit(&[PLANNER, "version: 1.0.0}", "version: 2.0.0}"]);
    new.edit(&[PLANNER, "    inspect:", "    survey:"]);
    new.edit(&[PLANNER, "interaction: inspect", "interaction: survey"]);

    let changed = bundle(&new, &["diff", old.folder().to_str().unwrap(), "plant"]);
    assert_eq!(changed.code, Some(1));
    assert_eq!(
        changed.out,
        "urn:example:planner: version changed from 1.0.0 to 2.0.0\n\
         breaks: urn:example:planner interaction inspect: removed\n\
         urn:example:planner interaction survey: added\n\
         breaks: urn:example:planner pipeline approveSite: steps.0.interaction changed from \"inspect\" to \"survey\"\n"
    );
}

#[test]
fn check_warns_about_an_ack_wait_in_the_wrong_unit() {
    let plant = Plant::new();
    plant.lock().unwrap();
    assert!(!bundle(&plant, &["check", "plant"]).err.contains("ack_wait"));

    plant.edit(&[PLANNER, "ack_wait: 30000000000", "ack_wait: 30"]);
    plant.lock().unwrap();
    let checked = bundle(&plant, &["check", "plant"]);
    assert_eq!(checked.code, Some(0));

    for part in [
        "warning: planner/asyncapi/asyncapi.yaml:40:",
        "/consumers/answers/config/ack_wait",
        "ack_wait is 30 nanoseconds",
    ] {
        assert!(checked.err.contains(part), "{}", checked.err);
    }
}

#[test]
fn a_version_that_changed_since_the_previous_bundle_is_refused() {
    let (old, new) = (Plant::new(), Plant::new());
    new.edit(&[WORKER, "title: Worker", "title: Workers"]);
    new.sign();

    let older = old.folder().to_str().unwrap();
    let refused = bundle(&new, &["lock", "plant", "--previous", older]);
    assert!(
        refused.out.contains("worker/asyncapi/asyncapi.yaml:3:24: LOCK_IDENTITY"),
        "{}",
        refused.out
    );
    assert_eq!(bundle(&new, &["lock", "plant"]).code, Some(0));
}

#[test]
fn generate_lists_its_files_and_a_bad_folder_is_a_usage_error() {
    let plant = Plant::new();
    let written = bundle(&plant, &["generate", "rust", "plant", "--out", "code"]);
    assert_eq!(
        written.out,
        "code/cases.json\ncode/cases.rs\ncode/mod.rs\ncode/planner.rs\ncode/worker.rs\n"
    );

    let missing = bundle(&plant, &["check", "nowhere"]);
    assert_eq!((missing.code, missing.out.as_str()), (Some(2), ""));
    assert!(missing.err.contains("cannot read or write nowhere: "), "{}", missing.err);

    // A file blocks the output folder.
    // Permissions would not work, because the tests may run as root.
    let taken = bundle(&plant, &["generate", "rust", "plant", "--out", "code/mod.rs"]);
    assert_eq!((taken.code, taken.out.as_str()), (Some(2), ""));

    let reason = "cannot read or write code/mod.rs: ";
    assert!(taken.err.contains(reason), "{}", taken.err);
}

/// Findings must still fail a pipeline such as `… | head -1`.
#[test]
fn a_closed_stdout_pipe_keeps_the_exit_code() {
    let plant = Plant::new();
    allow_longer_peer_names(&plant);
    plant.lock().unwrap();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);

    let checked = std::process::Command::new(env!("CARGO_BIN_EXE_countersign"))
        .args(["bundle", "check", "plant"])
        .current_dir(plant.folder().parent().unwrap())
        .stdout(writer)
        .status();
    assert_eq!(checked.unwrap().code(), Some(1));
}

#[test]
fn link_payload_names_the_first_difference() {
    // The worker gets its own copy of the shared schemas, with one change in each case.
    let shared = std::fs::read_to_string(Plant::new().path(SHARED_SCHEMAS)).unwrap();
    for (old, new, expected) in [
        (
            "Site: {type: string}",
            "Site: {type: integer}",
            r#"/properties/site/type: the sender has "string", and the receiver has "integer""#,
        ),
        (
            "Site: {type: string}",
            "Site: {description: A hall, type: string, maxLength: 9}",
            "/properties/site/maxLength: the sender has nothing, and the receiver has 9",
        ),
        // The worker no longer requires the field `site`.
        ("fence, site]", "fence]", "/required: "),
    ] {
        let plant = Plant::new();
        plant.edit(&["shared/other.yaml", &shared.replace(old, new)]);
        plant.edit(&[WORKER, "crew.yaml#/Ask", "other.yaml#/Ask"]);
        plant.sign();
        plant.lock().unwrap();
        let out = bundle(&plant, &["check", "plant"]).out;
        assert!(out.contains("LINK_PAYLOAD") && out.contains(expected), "{out}");
    }
}
