//! `bundle init` creates a bundle, or extends an existing document without losing its content.
//! `bundle lock --update-imports` updates the versions and hashes with which contracts pin each
//! other.

use crate::plant::Plant;
use crate::{CommandOutput, bundle};
use std::fs::{read_to_string, write};

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file, and `[file, text]`
// writes a whole file. Commands run in the folder above the copy, which is named `plant`.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const WORKER: &str = "worker/asyncapi/asyncapi.yaml";
const STREAMS: &str = "shared/streams.json";

/// Asserts that a command succeeded, and returns its standard output.
#[track_caller]
pub(crate) fn succeeded(output: CommandOutput) -> String {
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    output.out
}

#[test]
fn init_writes_a_bundle_that_passes_and_never_overwrites() {
    let plant = Plant::new();
    let out = succeeded(bundle(&plant, &["init", "new"]));
    assert!(out.contains("2 contracts, 3 links, 1 interaction: verified offline\n"), "{out}");
    succeeded(bundle(&plant, &["generate", "rust", "new", "--out", "code"]));

    let lock = plant.folder().with_file_name("new/bundle.lock.json");
    let before = read_to_string(&lock).unwrap();
    assert!(!succeeded(bundle(&plant, &["init", "new"])).contains("written"));
    assert_eq!(read_to_string(&lock).unwrap(), before);

    // `code` has the generated files and no bundle. Exit code 2 means an unusable path.
    let other = bundle(&plant, &["init", "code"]);
    assert_eq!(other.code, Some(2));
    assert!(other.err.contains("not empty"), "{}", other.err);
}

/// A team's own AsyncAPI document, which has no `x-nats-contract` section yet. It sends the request
/// `askPrice`, and receives `onChanged`.
const EXISTING: &str = "\
# The team's own comment.
asyncapi: 3.0.0
info: {title: Price Service, version: 2.0.0}
channels:
  quote:
    address: 'prices.{market}.{sku}'
    parameters: {market: {enum: [eu, us]}, sku: {}}
    messages: {quote: {payload: {type: string}}}
  reply: {address: null, messages: {price: {payload: {type: number}}}}
  changed: {address: catalog.changed, messages: {changed: {payload: {type: string}}}}
operations:
  askPrice: {action: send, channel: {$ref: '#/channels/quote'}, reply: {channel: {$ref: '#/channels/reply'}}}
  onChanged: {action: receive, channel: {$ref: '#/channels/changed'}}";

#[test]
fn init_adds_a_profile_to_an_existing_document() {
    let plant = Plant::new();
    for (name, text) in [
        ("unix", EXISTING.to_owned()),
        ("windows", format!("\u{feff}{}\r\n", EXISTING.replace('\n', "\r\n"))),
    ] {
        let path = plant.folder().with_file_name(name).join("asyncapi.yaml");
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        write(&path, &text).unwrap();
        let out = succeeded(bundle(&plant, &["init", name]));
        assert!(out.contains("1 contract: verified offline"), "{out}");
        assert!(out.contains("responders of `askPrice`"), "{out}");

        // The document's text stays, with a newer AsyncAPI version. The new section follows it.
        let written = read_to_string(&path).unwrap();
        let kept = text.trim_start_matches('\u{feff}').replace("3.0.0", "3.1.0");
        assert!(written.starts_with(&kept), "{written}");
        assert!(written.contains("id: urn:app:price-service"), "{written}");
        assert!(written.contains(r#"["eu","us"]"#), "{written}");
    }
}

#[test]
fn init_leaves_a_document_that_it_cannot_extend_unchanged() {
    let plant = Plant::new();
    for (text, remedy) in [
        // An older major version of AsyncAPI.
        (EXISTING.replace("3.0.0", "2.6.0"), "convert this one first"),
        // Nothing can be appended after YAML's end-of-document marker.
        (format!("{EXISTING}\n...\n"), "block style"),
        // An unsupported JSON Schema keyword.
        (EXISTING.replace("type: number", "prefixItems: []"), "use other keywords"),
        // A parameter whose name has a dot.
        (EXISTING.replace("sku", "sku.id"), "`sku.id`"),
        // An indented top level.
        ("  asyncapi: 3.1.0\n  info: {}".to_owned(), "block style"),
    ] {
        plant.edit(&["other/asyncapi.yaml", &text]);
        let output = bundle(&plant, &["init", "plant"]);
        assert_eq!(output.code, Some(1));
        assert!(output.out.contains(remedy), "{}", output.out);
        assert_eq!(read_to_string(plant.path("other/asyncapi.yaml")).unwrap(), text);
    }
}

/// FastStream generates ids such as `parcels.lost:Lost`, which a bundle does not allow. The error
/// names the id and the remedy, a `title`, and the document passes once its ids are plain names.
#[test]
fn init_explains_the_ids_of_faststream_and_changes_nothing() {
    let (plant, text) = (Plant::new(), include_str!("faststream.yaml"));
    plant.edit(&["../parcels/asyncapi.yaml", text]);
    let refused = bundle(&plant, &["init", "parcels"]);
    assert_eq!((refused.code, refused.out.lines().count()), (Some(1), 2), "{}", refused.out);

    for part in ["`parcels.lost:Lost`", "`title`"] {
        assert!(refused.out.contains(part), "{}", refused.out);
    }
    assert_eq!(read_to_string(plant.path("../parcels/asyncapi.yaml")).unwrap(), text);
    assert_eq!(plant.path("../parcels").read_dir().unwrap().count(), 1);

    let titled = text.replace("parcels.lost:", "").replace("parcels.refunded:", "");
    plant.edit(&["../parcels/asyncapi.yaml", &titled]);
    succeeded(bundle(&plant, &["init", "parcels"]));
}

#[test]
fn update_imports_follows_a_change_through_every_importer() {
    let plant = Plant::new();
    let contracts = || [WORKER, PLANNER].map(|name| read_to_string(plant.path(name)).unwrap());
    let before = contracts();

    // The worker pins this file, and the planner pins the worker.
    plant.edit(&[STREAMS, "{\n", "{\n\n"]);
    plant.edit(&[WORKER, "version: 1.0.0", "version: 1.1.0"]);
    succeeded(bundle(&plant, &["lock", "plant"]));
    let stale = bundle(&plant, &["check", "plant"]);
    assert!(stale.out.contains("--update-imports"), "{}", stale.out);

    let out = succeeded(bundle(&plant, &["lock", "plant", "--update-imports"]));
    // Both the worker's and the planner's contract are rewritten.
    assert_eq!(out.matches(": written").count(), 2, "{out}");
    succeeded(bundle(&plant, &["check", "plant"]));

    // Nothing but the pins was touched, so undoing the change restores the original bytes.
    plant.edit(&[STREAMS, "{\n\n", "{\n"]);
    plant.edit(&[WORKER, "version: 1.1.0", "version: 1.0.0"]);
    succeeded(bundle(&plant, &["lock", "plant", "--update-imports"]));
    assert_eq!(contracts(), before);
}

#[test]
fn update_imports_ends_on_a_cycle() {
    let plant = Plant::new();
    // The planner already imports the worker, so importing the planner there closes a cycle.
    let import = "  imports: {planner: {contract: 'urn:example:planner', version: 1.0.0, \
        path: planner/asyncapi/asyncapi.yaml, sha256: ''}}\n  tokenTypes:";
    plant.edit(&[WORKER, "  tokenTypes:", import]);
    succeeded(bundle(&plant, &["lock", "plant", "--update-imports"]));
    let output = bundle(&plant, &["check", "plant"]);
    assert!(output.out.contains("RESOLVE_CYCLE"), "{}", output.out);
}

/// The stream's subjects are extended to `prices.us.x`, on which `askPrice` can send a request. The
/// stream would reply with its own acknowledgement, which the caller could take for the service's
/// response.
#[test]
fn a_request_that_a_stream_captures_is_rejected() {
    let plant = Plant::new();
    plant.edit(&["prices/asyncapi.yaml", EXISTING]);
    succeeded(bundle(&plant, &["init", "plant"]));

    // Put both contracts on the same NATS deployment (`binding`). Then add the subject to the
    // stream, in both files that define it.
    plant.edit(&["prices/asyncapi.yaml", "binding: default", "binding: plant"]);
    plant.edit(&[STREAMS, "\"crew.*.*\"", "\"crew.*.*\", \"prices.us.x\""]);
    plant.edit(&[PLANNER, "[crew.*.*]", "[crew.*.*, prices.us.x]"]);
    succeeded(bundle(&plant, &["lock", "plant", "--update-imports"]));
    let out = bundle(&plant, &["check", "plant"]).out;
    assert!(out.contains("NATIVE_SUBJECTS at /x-nats-contract/operations/askPrice"), "{out}");
}
