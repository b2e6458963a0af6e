//! Loads a bundle for the NATS executor: its definitions, its payload schemas, and its *evidence*,
//! a signed list of NATS users' permissions that must show that no user can answer in another
//! peer's name.
//!
//! `Plant` is a temporary copy of the example bundle. `[file, old, new]` replaces text in the
//! planner's contract (`P`) or the shared schemas (`C`). The *closure digest* hashes a contract and
//! every file that it references.

use crate::plant::Plant;
use application_core::nats::ports::Evidence as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domain_core::hashing::Sha256Digest;
use domain_core::interaction::{CompletionMode, Quorum};
use outbound_contract_asyncapi::runtime::{Error, Evidence, EvidenceError, Runtime, Trust};
use outbound_contract_asyncapi::{Bundle, Options};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

/// Adds the request/reply operation `getPlan`.
const REQUEST: [[&str; 3]; 4] = [
    [
        "P",
        "operations:\n",
        "  plan: {address: plans.get, messages: {site: {payload: {type: string}}}}\n  inbox: {address: null, messages: {plan: {payload: {type: integer}}}}\noperations:\n",
    ],
    [
        "P",
        "components:",
        "  getPlan: {action: send, channel: {$ref: '#/channels/plan'}, reply: {channel: {$ref: '#/channels/inbox'}}}\ncomponents:",
    ],
    [
        "P",
        "    notice: {parameters: {}}",
        "    notice: {parameters: {}}\n    plan: {parameters: {}}\n    inbox: {parameters: {}}",
    ],
    [
        "P",
        "  streams:",
        "    getPlan: {publish: {api: core, confirmation: none}, requestReply: {routing: native-inbox, completion: first-response, timeoutMs: 500}}\n  streams:",
    ],
];

fn load(plant: &Plant, application: Option<&str>) -> Result<Runtime, Error> {
    Bundle::read(plant.folder()).unwrap().runtime(application, &Options::default())
}

fn edited(edits: &[[&str; 3]]) -> (Plant, Runtime) {
    let plant = Plant::new();
    edits.iter().for_each(|edit| plant.edit(edit));
    plant.sign();
    plant.lock().unwrap();
    let runtime = load(&plant, None).unwrap();
    (plant, runtime)
}

#[test]
fn converts_the_example() {
    let (plant, runtime) = edited(&REQUEST);
    let inspect = &runtime.contract().interactions["inspect"];
    let quorum = Quorum::Fraction { numerator: 2, denominator: 3 };
    assert_eq!(inspect.rule.mode, CompletionMode::Quorum(quorum));
    assert_eq!(inspect.peer_consumer.as_ref().unwrap().of("crew.north.ask").name, "worker-north");
    assert_eq!(inspect.aggregation.as_ref().unwrap().output_field.as_deref(), Some("approvals"));

    let results = inspect.results.as_ref().unwrap();
    assert_eq!(results.receiver.address.filter(), "crew.*.answer");
    assert_eq!(results.correlation.fence, "/fence");

    let reply = runtime.contract().senders["getPlan"].reply.as_ref().unwrap();
    let accepts = |value| runtime.schemas().validate(&reply.payloads[0], &value).is_ok();
    assert_eq!((reply.timeout_ms, accepts(json!(1)), accepts(json!("1"))), (500, true, false));

    for name in ["worker", "urn:example:worker"] {
        assert!(!load(&plant, Some(name)).unwrap().needs_evidence());
    }

    let unknown = load(&plant, Some("work")).unwrap_err().to_string();
    assert!(unknown.contains("urn:example:planner (planner/"), "{unknown}");
    plant.edit(&["C", "Site: {type: string}", "Site: {type: integer}"]);
    assert!(matches!(load(&plant, None), Err(Error::Refused(_))), "the lock is checked");
}

#[test]
fn the_closure_digest_covers_referenced_files_only() {
    let digests = |runtime: &Runtime| {
        (runtime.contract().digest.clone(), runtime.contract().closure_digest.clone())
    };
    let (plant, original) = edited(&[]);
    plant.edit(&["notes.txt", "unrelated"]);
    plant.lock().unwrap();
    assert_eq!(digests(&load(&plant, None).unwrap()), digests(&original));

    let changed =
        digests(&edited(&[["C", "Site: {type: string}", "Site: {type: string, maxLength: 9}"]]).1);
    assert_eq!(changed.0, digests(&original).0);
    assert_ne!(changed.1, digests(&original).1);
}

/// The example with the operation `sendTree`, whose payload is the schema `Tree`.
fn with_tree(schema: &str) -> Runtime {
    let tree = &format!("Tree: {schema}\nSite:");
    let (_, runtime) = edited(&[
        ["C", "Site:", tree],
        ["P", "    Site:", "    Tree: {$ref: '../../shared/crew.yaml#/Tree'}\n    Site:"],
        [
            "P",
            "operations:\n",
            "  tree: {address: trees, messages: {tree: {payload: {$ref: '#/components/schemas/Tree'}}}}\noperations:\n  sendTree: {action: send, channel: {$ref: '#/channels/tree'}}\n",
        ],
        [
            "P",
            "    notice: {parameters: {}}\n  operations:",
            "    notice: {parameters: {}}\n    tree: {parameters: {}}\n  operations:\n    sendTree: {publish: {api: core, confirmation: none}}",
        ],
    ]);
    runtime
}

#[test]
fn validation_of_a_recursive_union_is_bounded() {
    let branch = |op| {
        format!(
            "{{type: object, properties: {{op: {{const: {op}}}, args: {{type: array, items: {{$ref: '#/Tree'}}}}}}}}"
        )
    };

    let runtime =
        with_tree(&format!("{{anyOf: [{}, {}, {{type: string}}]}}", branch("all"), branch("any")));
    let validate = |leaf| {
        let tree = (0..30).fold(leaf, |inner: Value, _| json!({"op": "any", "args": [inner]}));
        let schema = &runtime.contract().senders["sendTree"].payloads[0];
        runtime.schemas().validate(schema, &tree)
    };
    assert_eq!(validate(json!("hall")), Ok(()));

    let error = validate(json!(1)).unwrap_err();
    assert!(error.starts_with("the value is not valid under any"), "{error}");
}

#[test]
fn validates_across_files_and_recursively_without_showing_values() {
    let runtime = with_tree(
        "{type: object, properties: {title: {const: {title: a}}, site: {$ref: '#/Site'}, parts: {type: array, items: {$ref: '#/Tree'}}}}",
    );
    let validate = |value| {
        runtime.schemas().validate(&runtime.contract().senders["sendTree"].payloads[0], &value)
    };
    assert_eq!(validate(json!({"title": {"title": "a"}, "parts": [{"site": "hall"}]})), Ok(()));
    assert!(validate(json!({"title": {}})).is_err(), "a property may be called like an annotation");
    let error = validate(json!({"parts": [{"site": ["secret"]}]})).unwrap_err();
    assert_eq!(error, "at /parts/0/site: the value is not of type \"string\"");
}

fn document(plant: &Plant) -> Value {
    let lock = Sha256Digest::of(&std::fs::read(plant.path("bundle.lock.json")).unwrap());
    json!({
        "environment": "production", "binding": "plant", "bundleSha256": lock.to_hex(), "systemId": "hub",
        "accountId": "PLANT", "issuer": "platform", "expiresAt": "1970-01-01T00:00:10Z", "imports": ["weather.>"],
        "users": [
            {"name": "north", "peer": "north", "allowResponses": false, "subscribe": {"allow": ["_INBOX.north.>"]},
             "publish": {"allow": ["crew.north.answer", "$JS.API.CONSUMER.MSG.NEXT.CREW.worker-north", "$JS.ACK.>"]}},
            {"name": "plans", "respondsTo": ["getPlan"], "allowResponses": false, "publish": {"allow": ["_INBOX.planner.>"]}},
            {"name": "ops", "administrator": true, "allowResponses": false,
             "publish": {"deny": ["crew.*.answer", "_INBOX.>"]}, "subscribe": {"deny": ["plans.>"]}},
        ],
    })
}

fn verify(runtime: &Runtime, signed: &Value, presented: &Value) -> Result<Evidence, EvidenceError> {
    let key = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let keys = [format!("MCowBQYDK2VwAyEA{}", STANDARD.encode(key.public_key()))];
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
    let (plant, runtime) = edited(&REQUEST);
    let document = document(&plant);
    let evidence = verify(&runtime, &document, &document).unwrap();
    assert_eq!(evidence.publisher_identity("answer", "north", 10_000), Ok(()));
    assert!(
        evidence.publisher_identity("answer", "north", 10_001).unwrap_err().contains("expired")
    );
    assert!(evidence.request_reply("getPlan", 10_001).is_err());
    assert_eq!(verify(&runtime, &json!({}), &document).unwrap_err(), EvidenceError::Untrusted);

    let trust = Trust { keys: &["AAAA".to_owned()], environment: "production", inbox_prefix: None };
    assert_eq!(runtime.verify_evidence(b"", b"", &trust).unwrap_err(), EvidenceError::Key(1));
}

#[test]
fn evidence_with_broad_permissions_is_refused() {
    let (plant, runtime) = edited(&REQUEST);
    let north = "/users/0/publish/allow/0";

    let cases = [
        ("/environment", json!("staging"), Some("environment is staging")),
        ("/bundleSha256", json!("00"), Some("bundleSha256 is 00")),
        ("/users", json!([]), Some("users is empty")),
        (north, json!("crew.south.answer"), Some("north may publish to crew.south.answer")),
        (north, json!("crew.*.answer"), Some("north may publish to crew.aa.answer")),
        (north, json!("*.south.>"), Some("north may publish to crew.south.answer")),
        (north, json!("crew.north.>"), None),
        (north, json!("crew.NOT-A-PEER.answer"), None),
        (north, json!("crew.{{name()}}.answer"), Some("not a plain subject")),
        (north, json!("$JS.API.>"), Some("$JS.API.STREAM.CREATE.>")),
        (north, json!("$JS.hub.API.CONSUMER.CREATE.CREW"), Some("only an administrator")),
        (north, json!("_INBOX.>"), Some("without being a responder")),
        ("/users/0/publish/allow", json!([]), Some("north may publish to crew.aa.answer")),
        ("/users/0/subscribe/allow/0", json!("plans.*"), Some("may subscribe to plans.get")),
        ("/users/0/peer", json!("*"), Some("north may publish to crew.north.answer")),
        ("/users/1/allowResponses", json!(true), Some("allow_responses")),
        (
            "/users/2/publish/deny/0",
            json!("crew.north.answer"),
            Some("ops may publish to crew.aa.answer"),
        ),
        ("/users/2/administrator", json!(false), Some("only an administrator")),
        ("/imports/0", json!("crew.>"), Some("import crew.> lets unlisted users")),
    ];

    for (pointer, value, expected) in cases {
        let mut document = document(&plant);
        *document.pointer_mut(pointer).unwrap() = value.clone();
        let error = verify(&runtime, &document, &document).err().map(|error| error.to_string());
        match (&error, expected) {
            (None, None) => {}
            (Some(error), Some(expected)) if error.contains(expected) => {}
            _ => panic!("{pointer} = {value}: {error:?}"),
        }
    }
}
