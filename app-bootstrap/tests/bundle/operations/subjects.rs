//! Readiness and `status` fail while a stream does not capture a subject that the application's
//! operations need, and for no other difference from the contract.
//!
//! In the example, a planner sends requests to its peers on `crew.PEER.ask`, and gets their results
//! on `crew.PEER.answer`. The stream `CREW` captures both. `site.status` runs `countersign status`,
//! and asserts its exit code.

use super::{IN_MEMORY, Site, get};
use crate::EXIT_PROBLEM_FOUND;
use crate::server::until;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const WORKER: &str = "worker/asyncapi/asyncapi.yaml";

const EXIT_SUCCESS: i32 = 0;

fn update_stream(site: &Site, field: &str, value: Value) {
    let mut config = site.nats.answer("STREAM.INFO.CREW", &json!({}))["config"].clone();
    config[field] = value.clone();
    assert_eq!(site.nats.answer("STREAM.UPDATE.CREW", &config)["config"][field], value);
}

#[test]
fn readiness_fails_while_a_stream_lacks_the_subject_of_a_request_or_a_result() {
    let site = Site::new(&[]);
    let [port] = testkit::ports::reserve();
    site.configure(&format!("[metrics]\nlisten = '127.0.0.1:{port}'"));
    site.provision();
    let _serve = site.spawn(&["serve"]);
    until("serve is ready", || get(port, "/readyz"));

    // The message's example subject has the shortest valid peer name, `aa`.
    for (kept, lost) in [("crew.*.answer", "crew.aa.ask"), ("crew.*.ask", "crew.aa.answer")] {
        let problem = format!("stream CREW does not capture {lost}");
        update_stream(&site, "subjects", json!([kept]));
        let updated = Instant::now();

        until("serve is not ready", || get(port, "/readyz").is_none().then_some(()));
        assert!(updated.elapsed() < Duration::from_secs(15));
        assert!(site.status(EXIT_PROBLEM_FOUND).contains(&problem));
        site.wait_for_log(&problem);

        update_stream(&site, "subjects", json!(["crew.*.ask", "crew.*.answer", "other.>"]));
        until("serve is ready", || get(port, "/readyz"));
    }

    // Another difference from the contract is not a problem.
    update_stream(&site, "max_msgs", json!(5));
    site.status(EXIT_SUCCESS);
}

#[test]
fn a_stream_needs_only_the_values_that_a_token_type_lists() {
    // A token type defines the values of a subject's parameter. Here, the peer's name changes from
    // any lower-case word to one of two names.
    let rule =
        "{kind: token, alphabet: lower, first: letter, minLength: 2, maxLength: 20, prefix: ''}";
    let list = "{kind: enum, values: [ada, bob]}";
    let site = Site::new(&[[PLANNER, rule, list], [WORKER, rule, list]]);
    let url = site.nats.url();
    crate::bundle(&site.plant, &["provision", "plant", "--apply", "--server", &url]);

    update_stream(&site, "subjects", json!(["crew.ada.*", "crew.bob.>"]));
    site.status(EXIT_SUCCESS);

    update_stream(&site, "subjects", json!(["crew.ada.*", "crew.bob.ask"]));
    assert!(site.status(EXIT_PROBLEM_FOUND).contains("does not capture crew.bob.answer"));
}

/// The planner uses only Core NATS, but its peers read their requests from the stream.
#[test]
fn a_core_request_needs_the_stream_of_its_peers() {
    // The first four edits move the planner to Core NATS, and the others would move the worker.
    let planner_edits = &IN_MEMORY[..4];
    let site = Site::new(planner_edits);
    site.provision();

    update_stream(&site, "subjects", json!(["crew.*.ask"]));
    site.status(EXIT_SUCCESS);

    update_stream(&site, "subjects", json!(["crew.*.answer"]));
    assert!(site.status(EXIT_PROBLEM_FOUND).contains("does not capture crew.aa.ask"));
}

#[test]
fn results_may_reach_their_stream_through_a_source() {
    let site = Site::new(&[]);
    site.provision();
    update_stream(&site, "subjects", json!(["crew.*.ask"]));
    site.status(EXIT_PROBLEM_FOUND);

    site.nats.answer("STREAM.CREATE.EDGE", &json!({"name": "EDGE", "subjects": ["crew.*.answer"]}));
    update_stream(&site, "sources", json!([{"name": "EDGE"}]));
    site.status(EXIT_SUCCESS);
}
