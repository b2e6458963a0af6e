//! `bundle provision --apply` creates the NATS streams and consumers that the contracts own, and
//! only reports those that differ or have an external owner. It exits with 1 for differences, 2 for
//! invalid arguments and 9 for an unreachable server.

use crate::plant::Plant;
use crate::server::{Nats, VERSIONS, versions};
use crate::{CommandOutput, bundle};
use serde_json::json;

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const STREAMS: &str = "shared/streams.json";

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

/// The example has one consumer for each peer, so with these it has a stream and three consumers.
const PEERS: [&str; 2] = ["--value=peer=north", "--value=peer=south"];

fn provision(plant: &Plant, nats: &Nats, mode: &str) -> CommandOutput {
    let server = nats.url();
    bundle(plant, &[&["provision", "plant", mode, "--server", &server], &PEERS[..]].concat())
}

#[test]
fn creates_owned_resources_once_and_reports_drift() {
    for version in versions() {
        // The example's stream has three replicas.
        let nodes = 3;
        let (plant, nats) = (Plant::new(), Nats::start(version, nodes));
        let planned = provision(&plant, &nats, "--plan");
        assert_eq!(planned.code, Some(1), "{}", planned.err);
        assert_eq!(
            planned.out,
            "stream CREW: missing; --apply creates it\n\
             consumer planner of CREW: missing; --apply creates it\n\
             consumer worker-north of CREW: missing; --apply creates it\n\
             consumer worker-south of CREW: missing; --apply creates it\n"
        );

        let names = nats.answer("STREAM.NAMES", &json!({}));
        assert_eq!(names["total"], 0, "a plan writes nothing");
        let applied = provision(&plant, &nats, "--apply");
        assert_eq!(
            (applied.code, applied.out.matches(": created").count()),
            (Some(0), 4),
            "{}",
            applied.err
        );

        let again = provision(&plant, &nats, "--apply");
        assert_eq!(again.out.matches(": matches the contract").count(), 4, "{}", again.out);

        // A manual change to the stream is reported, and not reverted.
        let mut config = nats.answer("STREAM.INFO.CREW", &json!({}))["config"].clone();
        config["max_msgs"] = 5.into();
        config["max_msgs_per_subject"] = 2.into();
        assert!(nats.answer("STREAM.UPDATE.CREW", &config).get("config").is_some());

        let differs = provision(&plant, &nats, "--apply");
        assert_eq!(differs.code, Some(1));
        let first = differs.out.lines().next().unwrap();
        assert_eq!(
            first,
            "stream CREW: max_msgs is 5, expected 100000; max_msgs_per_subject is 2, expected the default"
        );

        let left = nats.answer("STREAM.INFO.CREW", &json!({}));
        assert_eq!(left["config"]["max_msgs"], 5, "an existing stream is not changed");
    }
}

#[test]
fn compares_external_resources_but_never_writes_them() {
    let nodes = 1;
    let (plant, nats) = (Plant::new(), Nats::start(NEWEST_SERVER, nodes));

    // Make the stream external, so that no contract in the bundle owns it.
    let config = std::fs::read_to_string(plant.path(STREAMS)).unwrap();
    let planner = std::fs::read_to_string(plant.path(PLANNER)).unwrap();
    let line = planner.lines().find(|line| line.starts_with("    crew: {authority")).unwrap();
    // A placeholder, which `plant.sign()` replaces with the file's digest.
    let digest = "0000000000000000000000000000000000000000000000000000000000000001";
    let external = format!(
        "    crew: {{authority: external, artifact: {{path: shared/streams.json, sha256: '{digest}'}}, pointer: /CREW}}"
    );
    plant.edit(&[PLANNER, line, &external]);

    plant.edit(&[STREAMS, "\"num_replicas\": 3", "\"num_replicas\": 1"]);
    plant.sign();
    plant.lock().unwrap();

    let applied = provision(&plant, &nats, "--apply");
    assert!(
        applied.out.starts_with("stream CREW: missing; its external owner must create it\n"),
        "{}",
        applied.out
    );
    assert_eq!(nats.answer("STREAM.NAMES", &json!({}))["total"], 0);

    // The owner creates it, with fewer messages.
    let mut config = serde_json::from_str::<serde_json::Value>(&config).unwrap()["CREW"].clone();
    config["num_replicas"] = 1.into();
    config["max_msgs"] = 7.into();
    assert!(nats.answer("STREAM.CREATE.CREW", &config).get("config").is_some());

    let applied = provision(&plant, &nats, "--apply");
    assert!(
        applied.out.starts_with("stream CREW: max_msgs is 7, expected 100000\n"),
        "{}",
        applied.out
    );
    // The contracts still own the three consumers.
    assert_eq!(applied.out.matches(": created").count(), 3, "{}", applied.out);
}

#[test]
fn names_a_missing_value_an_unknown_binding_and_an_unreachable_server() {
    let plant = Plant::new();
    let plan = |more: &[&str]| {
        bundle(
            &plant,
            &[&["provision", "plant", "--plan", "--server", "nats://127.0.0.1:1"], more].concat(),
        )
    };

    let values = plan(&[]);
    assert_eq!(values.code, Some(2));
    assert!(
        values.err.contains("consumer worker-{peer} is created once for each value of `peer`"),
        "{}",
        values.err
    );

    let value = plan(&["--value=peer=North"]);
    assert!(value.err.contains("`North` is not a valid `peer`"), "{}", value.err);

    // A binding names the NATS deployment that a contract is for.
    let binding = plan(&["--binding=office"]);
    assert!(binding.err.contains("these bindings: plant"), "{}", binding.err);

    let server = plan(&PEERS);
    assert_eq!((server.code, server.out.as_str()), (Some(9), ""));
    assert!(server.err.contains("cannot connect"), "{}", server.err);
}
