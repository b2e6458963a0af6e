//! Readiness and `status` fail while a stream does not capture a subject that the application's
//! operations need, and for no other difference from the contract.

use super::{IN_MEMORY, Site, get};
use crate::EXIT_PROBLEM_FOUND;
use crate::server::until;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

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

    update_stream(&site, "max_msgs", json!(5));
    site.status(0);
}

#[test]
fn a_stream_needs_only_the_values_that_a_token_type_lists() {
    let rule =
        "{kind: token, alphabet: lower, first: letter, minLength: 2, maxLength: 20, prefix: ''}";
    let list = "{kind: enum, values: [ada, bob]}";
    let site = Site::new(&[["P", rule, list], ["W", rule, list]]);
    let url = site.nats.url();
    crate::bundle(&site.plant, &["provision", "plant", "--apply", "--server", &url]);

    update_stream(&site, "subjects", json!(["crew.ada.*", "crew.bob.>"]));
    site.status(0);

    update_stream(&site, "subjects", json!(["crew.ada.*", "crew.bob.ask"]));
    assert!(site.status(EXIT_PROBLEM_FOUND).contains("does not capture crew.bob.answer"));
}

/// The planner uses only Core NATS, but its peers read their requests from the stream.
#[test]
fn a_core_request_needs_the_stream_of_its_peers() {
    let site = Site::new(&IN_MEMORY[..4]);
    site.provision();

    update_stream(&site, "subjects", json!(["crew.*.ask"]));
    site.status(0);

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
    site.status(0);
}
