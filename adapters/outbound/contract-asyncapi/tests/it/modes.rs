//! The bundle checker accepts the dispatch, delivery and completion modes that the example bundle
//! does not use. Dispatch divides an operation into branches, each with one peer. Delivery sets
//! their durability, and completion decides when enough results have arrived.
//!
//! `Plant` is a temporary copy of the bundle, and `["P", old, new]` replaces text in its planner's
//! contract.

use crate::plant::Plant;
use outbound_contract_asyncapi::Options;

/// The interaction's input `crew`, and a replacement that adds the input `work` after it.
const CREW_INPUT: &str = "crew: {source: argument, tokenType: Peer}, ";
const CREW_AND_WORK_INPUTS: &str = "crew: {source: argument, tokenType: Peer}, work: {source: argument, schema: '#/components/schemas/Work'}, ";
/// Declares the schema of `work`: a list of branches, each with its id, its peer and its input.
const ADD_WORK_SCHEMA: [&str; 3] = [
    "P",
    "    Verdict: {type",
    "    Work: {type: array, items: {type: object, additionalProperties: false, required: [branchId, peerId, input], properties: {branchId: {type: string}, peerId: {type: string}, input: {$ref: '#/components/schemas/Site'}}}}\n    Verdict: {type",
];
/// The example's own dispatch, which sends a request to every peer.
const INDEPENDENT: &str =
    "dispatch: {mode: independent, branchKey: recipient, targetParameter: peer}";

/// Edits and locks a copy of the example, and asserts that it passes `bundle check`.
fn assert_passes(edits: &[[&str; 3]]) -> Plant {
    let plant = Plant::new();
    edits.iter().for_each(|edit| plant.edit(edit));
    plant.lock().unwrap();
    if let Err(findings) = plant.check(&Options::default()) {
        let findings: Vec<_> = findings.iter().map(ToString::to_string).collect();
        panic!("{}", findings.join("\n"));
    }
    plant
}

/// One of several peers gets the request, so the contract needs an adapter that selects it, and an
/// ownership lease.
#[test]
fn accepts_one_eligible_dispatch() {
    assert_passes(&[
        [
            "P",
            INDEPENDENT,
            "dispatch: {mode: one-eligible, branchKey: recipient, targetParameter: peer, selector: least}",
        ],
        [
            "P",
            "    store: {kind",
            "    least: {kind: selection, version: least.v1, description: The least id}\n    claims: {kind: ownership, version: pulling.v1, description: Held while a peer pulls}\n    store: {kind",
        ],
        [
            "P",
            "adapter: outbox, ",
            "adapter: outbox, ownership: {adapter: claims, leaseMs: 30000, renewEveryMs: 10000, onLoss: retry}, ",
        ],
        ["P", "unit: distinct-peers", "unit: distinct-branches"],
    ]);
}

/// The caller lists the branches in the argument `work`, and each request takes its payload from
/// its own branch.
#[test]
fn declared_branches_bring_their_own_input() {
    assert_passes(&[
        [
            "P",
            INDEPENDENT,
            "dispatch: {mode: branches, branchKey: declared, targetParameter: peer, branchesInput: work}",
        ],
        ["P", CREW_INPUT, CREW_AND_WORK_INPUTS],
        ADD_WORK_SCHEMA,
        ["P", "/site: {input: site}", "/site: {branch: input}"],
    ]);
}

/// Dispatch `none` only collects results.
/// The caller supplies the operation id, and a delivery adapter is an error.
#[test]
fn accepts_gathering_without_a_request() {
    let plant = assert_passes(&[
        ["P", INDEPENDENT, "dispatch: {mode: none, branchKey: declared, branchesInput: work}"],
        ["P", CREW_INPUT, CREW_AND_WORK_INPUTS],
        ADD_WORK_SCHEMA,
        [
            "P",
            "      requestOperation: sendAsk\n      receiverOperation: {contract: worker, operation: onAsk}\n",
            "",
        ],
        ["P", "operationId: {source: generated", "operationId: {source: argument"],
        ["P", "        subject: {peer: {branch: peerId}}", "        subject: {}"],
        [
            "P",
            "        payload: {/op: {input: operationId}, /branch: {branch: id}, /attempt: {branch: attempt}, /peer: {branch: peerId}, /fence: {branch: fence}, /site: {input: site}}",
            "        payload: {}",
        ],
        ["P", "adapter: outbox, ", ""],
    ]);
    plant.edit(&["P", "stateStore:", "adapter: outbox, stateStore:"]);
    plant.lock().unwrap();

    let findings = plant.check(&Options::default()).unwrap_err();
    assert!(findings[0].message.contains("sends no request; remove"), "{findings:?}");
}

/// In-memory delivery needs no delivery adapter or state store.
/// Completion `none` has no results to verify or aggregate.
#[test]
fn in_memory_needs_no_adapters_and_no_results_need_no_verifier() {
    assert_passes(&[
        [
            "P",
            "mode: durable-per-recipient, state: durable, restart: resume",
            "mode: online-best-effort, state: memory, restart: fail-unknown",
        ],
        ["P", ", adapter: outbox, stateStore: store", ""],
        ["P", "offline: include", "offline: exclude"],
    ]);

    assert_passes(&[
        [
            "P",
            "      resultOperation: onAnswer\n      senderOperation: {contract: worker, operation: sendAnswer}\n",
            "",
        ],
        ["P", ", verifier: check", ""],
        [
            "P",
            "completion: {mode: quorum, unit: distinct-peers, quorum: {fraction: {numerator: 2, denominator: 3}}, success: {field: /approved, equals: true}, deadlineMs: 1800000, onTimeout: fail, onImpossible: fail, lateResults: discard, remaining: detach, waitFor: decision}",
            "completion: {mode: none, deadlineMs: 1800000}",
        ],
        ["P", "      aggregation: count\n", ""],
        // Without results, the pipeline's next step needs another source for its number.
        ["P", "{stageInput: /approvals}", "{context: nowMs}"],
    ]);
}

/// If another channel's message were ignored, the operation would have none, and its message checks
/// would pass.
#[test]
fn operation_messages_must_belong_to_its_channel() {
    const ASK: &str = "sendAsk: {action: send, channel: {$ref: '#/channels/ask'}";
    let ask_with_message = |message: &str| format!("{ASK}, messages: [{{$ref: '{message}'}}]");
    assert_passes(&[["P", ASK, &ask_with_message("#/channels/ask/messages/ask")]]);
    let plant = Plant::new();
    plant.edit(&["P", ASK, &ask_with_message("#/channels/notice/messages/notice")]);
    plant.lock().unwrap();

    let findings = plant.check(&Options::default()).unwrap_err();
    let findings: Vec<_> = findings.iter().map(ToString::to_string).collect();
    assert!(
        findings.iter().any(|finding| finding.contains("a message of its channel")),
        "{findings:?}"
    );
}
