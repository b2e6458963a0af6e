//! Tests `Bundle::runtime`, which prepares a bundle for the executor. The tests cover the converted
//! contract, the validation of payloads, and *evidence*: a signed list of NATS users' permissions,
//! which must show that no user can answer in another one's name.
//!
//! Each test edits a `Plant`, a temporary copy of `examples/plant`. In that bundle, a planner's
//! `inspect` interaction asks several workers, its peers, on `crew.{peer}.ask`. They answer on
//! `crew.{peer}.answer`, and two thirds of them must approve.

use crate::plant::Plant;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::hashing::Sha256Digest;
use nats_core::interaction::{CompletionMode, Quorum};
use nats_core::ports::Evidence as _;
use outbound_contract_asyncapi::runtime::{Error, Evidence, EvidenceError, Runtime, Trust};
use outbound_contract_asyncapi::{Bundle, Options};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

/// `Plant`'s abbreviations for the planner's contract, and for the file of shared schemas.
const PLANNER: &str = "P";
const SHARED_SCHEMAS: &str = "C";

/// Replaces the first occurrence of `old` in a file of the bundle.
struct Edit<'a> {
    file: &'a str,
    old: &'a str,
    new: &'a str,
}

/// Gives the planner the request/reply operation `getPlan`. It sends a string to `plans.get`, and
/// waits 500 ms for an integer.
const ADD_GET_PLAN: [Edit<'_>; 4] = [
    // The AsyncAPI channels of the request and the reply.
    Edit {
        file: PLANNER,
        old: "operations:\n",
        new: "  plan: {address: plans.get, messages: {site: {payload: {type: string}}}}\n  \
              inbox: {address: null, messages: {plan: {payload: {type: integer}}}}\n\
              operations:\n",
    },
    // The AsyncAPI operation.
    Edit {
        file: PLANNER,
        old: "components:",
        new: "  getPlan: {action: send, channel: {$ref: '#/channels/plan'}, \
              reply: {channel: {$ref: '#/channels/inbox'}}}\n\
              components:",
    },
    // The same channels and operation in the contract's `x-nats-contract` extension.
    Edit {
        file: PLANNER,
        old: "    notice: {parameters: {}}",
        new: "    notice: {parameters: {}}\n    plan: {parameters: {}}\n    inbox: {parameters: {}}",
    },
    Edit {
        file: PLANNER,
        old: "  streams:",
        new: "    getPlan: {publish: {api: core, confirmation: none}, requestReply: \
              {routing: native-inbox, completion: first-response, timeoutMs: 500}}\n  streams:",
    },
];

/// Loads the application with this id or directory. `None` selects the planner, because it is the
/// only one with an interaction.
fn load(plant: &Plant, application: Option<&str>) -> Result<Runtime, Error> {
    Bundle::read(plant.folder()).unwrap().runtime(application, &Options::default())
}

/// Edits a copy of the example, updates its digests and its lock file, and loads its planner.
fn edited_example(edits: &[Edit<'_>]) -> (Plant, Runtime) {
    let plant = Plant::new();
    edits.iter().for_each(|edit| plant.edit(&[edit.file, edit.old, edit.new]));
    plant.sign();
    plant.lock().unwrap();
    let runtime = load(&plant, None).unwrap();
    (plant, runtime)
}

#[test]
fn converts_the_example() {
    let (plant, runtime) = edited_example(&ADD_GET_PLAN);
    assert_inspect_is_converted(&runtime);
    assert_get_plan_is_converted(&runtime);

    // The worker can be selected by its directory or its id. It collects no results or replies, so
    // it needs no evidence.
    for name in ["worker", "urn:example:worker"] {
        assert!(!load(&plant, Some(name)).unwrap().needs_evidence());
    }

    // Part of a name selects nothing, and the error lists the bundle's applications.
    let unknown = load(&plant, Some("work")).unwrap_err().to_string();
    assert!(unknown.contains("urn:example:planner (planner/"), "{unknown}");

    // A file that changes after the bundle was locked prevents loading.
    plant.edit(&[SHARED_SCHEMAS, "Site: {type: string}", "Site: {type: integer}"]);
    assert!(matches!(load(&plant, None), Err(Error::Refused(_))), "the lock is checked");
}

fn assert_inspect_is_converted(runtime: &Runtime) {
    let inspect = &runtime.contract().interactions["inspect"];
    let two_thirds = Quorum::Fraction { numerator: 2, denominator: 3 };
    assert_eq!(inspect.rule.mode, CompletionMode::Quorum(two_thirds));

    // The worker's contract names each peer's JetStream consumer `worker-{peer}`.
    assert_eq!(inspect.peer_consumer.as_ref().unwrap().of("crew.north.ask").name, "worker-north");
    // The count of approvals goes into the only required field of the output's schema.
    assert_eq!(inspect.aggregation.as_ref().unwrap().output_field.as_deref(), Some("approvals"));

    let results = inspect.results.as_ref().unwrap();
    assert_eq!(results.receiver.address.filter(), "crew.*.answer");
    // The location of the fencing token, `$message.payload#/fence`, becomes a JSON pointer.
    assert_eq!(results.correlation.fence, "/fence");
}

fn assert_get_plan_is_converted(runtime: &Runtime) {
    let reply = runtime.contract().senders["getPlan"].reply.as_ref().unwrap();
    assert_eq!(reply.timeout_ms, 500);

    let accepts = |value| runtime.schemas().validate(&reply.payloads[0], &value).is_ok();
    assert!(accepts(json!(1)));
    assert!(!accepts(json!("1")), "the reply must be an integer");
}

/// A contract's `digest` hashes only its own file. Its `closure_digest` also hashes every file that
/// it references.
#[test]
fn the_closure_digest_covers_referenced_files_only() {
    let (plant, original) = edited_example(&[]);
    let original = original.contract();

    // Creates a file that no contract references.
    plant.edit(&["notes.txt", "unrelated"]);
    plant.lock().unwrap();
    let with_notes = load(&plant, None).unwrap();
    assert_eq!(with_notes.contract().digest, original.digest);
    assert_eq!(with_notes.contract().closure_digest, original.closure_digest);

    let (_, with_changed_schema) = edited_example(&[Edit {
        file: SHARED_SCHEMAS,
        old: "Site: {type: string}",
        new: "Site: {type: string, maxLength: 9}",
    }]);
    assert_eq!(with_changed_schema.contract().digest, original.digest);
    assert_ne!(with_changed_schema.contract().closure_digest, original.closure_digest);
}

/// The example with the operation `sendTree`, whose payload has this schema. The schema is stored
/// in the shared file as `#/Tree`, beside `#/Site`, which is a string.
fn with_tree(schema: &str) -> Runtime {
    let (_, runtime) = edited_example(&[
        Edit { file: SHARED_SCHEMAS, old: "Site:", new: &format!("Tree: {schema}\nSite:") },
        Edit {
            file: PLANNER,
            old: "    Site:",
            new: "    Tree: {$ref: '../../shared/crew.yaml#/Tree'}\n    Site:",
        },
        // The channel and the operation, first in AsyncAPI and then in `x-nats-contract`.
        Edit {
            file: PLANNER,
            old: "operations:\n",
            new: "  tree: {address: trees, \
                  messages: {tree: {payload: {$ref: '#/components/schemas/Tree'}}}}\n\
                  operations:\n  sendTree: {action: send, channel: {$ref: '#/channels/tree'}}\n",
        },
        Edit {
            file: PLANNER,
            old: "    notice: {parameters: {}}\n  operations:",
            new: "    notice: {parameters: {}}\n    tree: {parameters: {}}\n  \
                  operations:\n    sendTree: {publish: {api: core, confirmation: none}}",
        },
    ]);
    runtime
}

/// Validates a payload of `sendTree`.
fn validate_tree(runtime: &Runtime, payload: &Value) -> Result<(), String> {
    let schema = &runtime.contract().senders["sendTree"].payloads[0];
    runtime.schemas().validate(schema, payload).map_err(|violation| violation.to_string())
}

/// Two alternatives of the union are recursive. A validator that followed both at every level would
/// take about 2^30 steps, and this test would time out.
#[test]
fn validation_of_a_recursive_union_is_bounded() {
    const DEPTH: usize = 30;
    let runtime = with_tree(
        "{anyOf: [\
         {type: object, properties: {op: {const: all}, args: {type: array, items: {$ref: '#/Tree'}}}}, \
         {type: object, properties: {op: {const: any}, args: {type: array, items: {$ref: '#/Tree'}}}}, \
         {type: string}]}",
    );
    let deep_tree =
        |leaf: Value| (0..DEPTH).fold(leaf, |inner, _| json!({"op": "any", "args": [inner]}));

    // A leaf must be a string.
    assert_eq!(validate_tree(&runtime, &deep_tree(json!("hall"))), Ok(()));
    let error = validate_tree(&runtime, &deep_tree(json!(1))).unwrap_err();
    assert!(error.starts_with("the value is not valid under any"), "{error}");
}

#[test]
fn validates_across_files_and_recursively_without_showing_values() {
    let runtime = with_tree(
        "{type: object, properties: {\
         title: {const: {title: a}}, \
         site: {$ref: '#/Site'}, \
         parts: {type: array, items: {$ref: '#/Tree'}}}}",
    );
    let valid = json!({"title": {"title": "a"}, "parts": [{"site": "hall"}]});
    assert_eq!(validate_tree(&runtime, &valid), Ok(()));

    // Loading drops annotations such as `title`, but must keep a property or constant of that name.
    let wrong_title = validate_tree(&runtime, &json!({"title": {}}));
    assert!(wrong_title.is_err(), "a property may be called like an annotation");

    // The error locates the invalid value without quoting it.
    let error = validate_tree(&runtime, &json!({"parts": [{"site": ["secret"]}]})).unwrap_err();
    assert_eq!(error, "at /parts/0/site: the value is not of type \"string\"");
}

/// The `expiresAt` of `valid_evidence`, in milliseconds since the Unix epoch.
const EXPIRES_AT_MS: u64 = 10_000;

/// Evidence for this bundle in which no user has too many permissions.
fn valid_evidence(plant: &Plant) -> Value {
    let lock = Sha256Digest::of(&std::fs::read(plant.path("bundle.lock.json")).unwrap());

    // A worker, which may answer only in its own name.
    let worker = json!({
        "name": "north",
        "peer": "north",
        "allowResponses": false,
        "subscribe": {"allow": ["_INBOX.north.>"]},
        "publish": {"allow": [
            "crew.north.answer", "$JS.API.CONSUMER.MSG.NEXT.CREW.worker-north", "$JS.ACK.>"
        ]},
    });
    // The only user that may reply to `getPlan`.
    let responder = json!({
        "name": "plans",
        "respondsTo": ["getPlan"],
        "allowResponses": false,
        "publish": {"allow": ["_INBOX.planner.>"]},
    });
    // May configure JetStream, but may neither answer as a worker nor reply to `getPlan`.
    let administrator = json!({
        "name": "ops",
        "administrator": true,
        "allowResponses": false,
        "publish": {"deny": ["crew.*.answer", "_INBOX.>"]},
        "subscribe": {"deny": ["plans.>"]},
    });

    json!({
        "environment": "production",
        "binding": "plant",
        "bundleSha256": lock.to_hex(),
        "systemId": "hub",
        "accountId": "PLANT",
        "issuer": "platform",
        "expiresAt": "1970-01-01T00:00:10Z",
        "imports": ["weather.>"],
        "users": [worker, responder, administrator],
    })
}

/// Verifies the document `presented` with a trusted key's signature of the document `signed`.
fn verify(runtime: &Runtime, signed: &Value, presented: &Value) -> Result<Evidence, EvidenceError> {
    const ARBITRARY_SEED: [u8; 32] = [7; 32];
    /// The DER bytes that precede an Ed25519 public key, in base64.
    const KEY_PREFIX: &str = "MCowBQYDK2VwAyEA";

    let key = Ed25519KeyPair::from_seed_unchecked(&ARBITRARY_SEED).unwrap();
    let keys = [format!("{KEY_PREFIX}{}", STANDARD.encode(key.public_key()))];
    let trust =
        Trust { keys: &keys, environment: "production", inbox_prefix: Some("_INBOX.planner") };
    runtime.verify_evidence(
        presented.to_string().as_bytes(),
        key.sign(signed.to_string().as_bytes()).as_ref(),
        &trust,
    )
}

#[test]
fn evidence_counts_only_as_signed_and_until_it_expires() {
    let (plant, runtime) = edited_example(&ADD_GET_PLAN);
    let document = valid_evidence(&plant);
    let evidence = verify(&runtime, &document, &document).unwrap();

    // It holds up to and including the millisecond of its expiry, for answers and for replies.
    let trusts_answer_at = |now_ms| evidence.publisher_identity("answer", "north", now_ms);
    assert_eq!(trusts_answer_at(EXPIRES_AT_MS), Ok(()));
    assert!(trusts_answer_at(EXPIRES_AT_MS + 1).unwrap_err().to_string().contains("expired"));
    assert!(evidence.request_reply("getPlan", EXPIRES_AT_MS + 1).is_err());

    // The signature of another document does not count.
    assert_eq!(verify(&runtime, &json!({}), &document).unwrap_err(), EvidenceError::Untrusted);

    // A malformed trusted key is reported by its position in the list, counted from 1.
    let trust = Trust { keys: &["AAAA".to_owned()], environment: "production", inbox_prefix: None };
    assert_eq!(runtime.verify_evidence(b"", b"", &trust).unwrap_err(), EvidenceError::Key(1));
}

/// The expected result of verifying evidence.
#[derive(Clone, Copy)]
enum Verdict {
    Accepted,
    /// The error contains this text.
    Refused(&'static str),
}

#[test]
fn evidence_with_broad_permissions_is_refused() {
    use Verdict::{Accepted, Refused};
    let (plant, runtime) = edited_example(&ADD_GET_PLAN);
    // The worker's permission to publish to `crew.north.answer`.
    let north_publish = "/users/0/publish/allow/0";

    // Each case replaces the value at one JSON pointer of the valid evidence. Where a wildcard
    // covers other peers, the error uses the shortest valid peer name, `aa`, as its example.
    let cases = [
        // The evidence is for another deployment, or is incomplete.
        ("/environment", json!("staging"), Refused("environment is staging")),
        ("/bundleSha256", json!("00"), Refused("bundleSha256 is 00")),
        ("/users", json!([]), Refused("users is empty")),
        // The worker could answer as another peer.
        (
            north_publish,
            json!("crew.south.answer"),
            Refused("north may publish to crew.south.answer"),
        ),
        (north_publish, json!("crew.*.answer"), Refused("north may publish to crew.aa.answer")),
        (north_publish, json!("*.south.>"), Refused("north may publish to crew.south.answer")),
        // These cover no other peer's answers. A peer's name is in lower case.
        (north_publish, json!("crew.north.>"), Accepted),
        (north_publish, json!("crew.NOT-A-PEER.answer"), Accepted),
        // A NATS permission template could expand to any name.
        (north_publish, json!("crew.{{name()}}.answer"), Refused("not a plain subject")),
        // Configuring a stream or consumer can make the server publish to any subject.
        (north_publish, json!("$JS.API.>"), Refused("$JS.API.STREAM.CREATE.>")),
        (
            north_publish,
            json!("$JS.hub.API.CONSUMER.CREATE.CREW"),
            Refused("only an administrator"),
        ),
        // The worker could reply to `getPlan`.
        (north_publish, json!("_INBOX.>"), Refused("without being a responder")),
        // In NATS, an empty list allows everything.
        ("/users/0/publish/allow", json!([]), Refused("north may publish to crew.aa.answer")),
        // The worker could receive the requests of `getPlan`.
        ("/users/0/subscribe/allow/0", json!("plans.*"), Refused("may subscribe to plans.get")),
        // A wildcard is not a peer's name, so the user may answer for no peer.
        ("/users/0/peer", json!("*"), Refused("north may publish to crew.north.answer")),
        // The responder could publish to any subject that a request names for its reply.
        ("/users/1/allowResponses", json!(true), Refused("allow_responses")),
        // The administrator is denied only one peer's answers.
        (
            "/users/2/publish/deny/0",
            json!("crew.north.answer"),
            Refused("ops may publish to crew.aa.answer"),
        ),
        // An ordinary user could configure JetStream.
        ("/users/2/administrator", json!(false), Refused("only an administrator")),
        // The users of another NATS account could answer.
        ("/imports/0", json!("crew.>"), Refused("import crew.> lets unlisted users")),
    ];

    for (pointer, value, expected) in cases {
        let mut document = valid_evidence(&plant);
        *document.pointer_mut(pointer).unwrap() = value.clone();
        let error = verify(&runtime, &document, &document).err().map(|error| error.to_string());
        match (&error, expected) {
            (None, Accepted) => {}
            (Some(error), Refused(reason)) if error.contains(reason) => {}
            _ => panic!("{pointer} = {value}: {error:?}"),
        }
    }
}
