//! `bundle diff` compares two directories of AsyncAPI contracts. It reports a change as breaking if
//! a caller or another application relies on the old form.
//!
//! The tests edit one of two bundles; an edit is `[file, old text, new text]`.
//! - In the *store*, a till's `askPrice` requests a price from a pricing service's `onQuote`.
//! - In the *plant* (`examples/plant`), a planner's `inspect` interaction asks workers to approve a
//!   site and counts their answers. Its `approveSite` pipeline then sends a notice.

use crate::folder::{Edit, Folder, PRICING, TILL};
use crate::plant::Plant;
use crate::replies::{A_STRING, ANOTHER_FIELD, ANOTHER_SUBJECT, NO_REPLY};
use outbound_contract_asyncapi::Bundle;

/// `Plant`'s abbreviations for the planner's contract, and for the file of shared schemas.
const PLANNER: &str = "P";
const SCHEMAS: &str = "C";

/// The lines of `bundle diff`, without those about versions and without the ids' common prefix.
fn diff(old: &Bundle, new: &Bundle) -> String {
    let changes = old.changes(new).unwrap();
    let lines = changes.iter().map(|change| format!("{change}\n").replace("urn:example:", ""));
    lines.filter(|line| !line.contains(": version changed")).collect()
}

/// The store with these edits. Its versions are raised, because any edit that keeps a contract's
/// version is breaking.
fn next_store(edits: &[Edit<'_>]) -> Bundle {
    let versions = [TILL, PRICING].map(|file| [file, "version: 1.0.0}", "version: 1.1.0}"]);
    Folder::store(&[&versions, edits].concat()).bundle()
}

/// The plant with these edits, and with the planner's version raised.
fn next_plant(edits: &[Edit<'_>]) -> Bundle {
    let plant = Plant::new();
    plant.edit(&[PLANNER, "version: 1.0.0}", "version: 1.1.0}"]);
    edits.iter().for_each(|edit| plant.edit(edit));
    Bundle::read(plant.folder()).unwrap()
}

#[test]
fn a_changed_request_or_reply_breaks() {
    let old = Folder::store(&[]).bundle();
    let location = "reply: {address: {location: '$message.payload#/to'}, ";
    let renamed_parameter = [
        [TILL, "{market}", "{region}"],
        [TILL, "{market: {}}", "{region: {}}"],
        [TILL, "{market: Market}", "{region: Market}"],
    ];

    // The first four edits change the pricing service's reply: the type of a field, the name of a
    // field, its presence, and its subject.
    let cases: [(&[Edit<'_>], &str); 8] = [
        (&[A_STRING], "pricing onQuote: reply messages changed"),
        (&[ANOTHER_FIELD], "pricing onQuote: reply messages changed"),
        (&NO_REPLY, "pricing onQuote: reply removed"),
        (&[ANOTHER_SUBJECT], "pricing onQuote: reply address changed between null and a subject"),
        (
            &[[PRICING, "reply: {", location]],
            r#"pricing onQuote: reply location changed from unset to "$message.payload#/to""#,
        ),
        (
            &[[TILL, "timeoutMs: 500", "timeoutMs: 50"]],
            "till askPrice: requestReply.timeoutMs changed from 500 to 50",
        ),
        (&renamed_parameter, r#"till askPrice: parameters changed from ["market"] to ["region"]"#),
        (
            &[[TILL, "binding: store", "binding: depot"]],
            r#"till: deployment.binding changed from "store" to "depot""#,
        ),
    ];
    for (edits, expected) in cases {
        assert_eq!(diff(&old, &next_store(edits)), format!("breaks: {expected}\n"));
    }
}

#[test]
fn a_removed_filter_of_a_reply_channel_breaks() {
    let filter =
        [PRICING, "answer: {parameters: {}}", "answer: {parameters: {}, filters: {all: '>'}}"];
    let old = Folder::store(&[ANOTHER_SUBJECT, filter]).bundle();

    let found = diff(&old, &next_store(&[ANOTHER_SUBJECT]));
    assert_eq!(found, "breaks: pricing onQuote reply filter all: removed\n");
}

#[test]
fn a_responder_may_add_a_reply_or_a_queue_group() {
    let old = Folder::store(&NO_REPLY).bundle();
    let queue = [PRICING, "action: receive", "action: receive\n    bindings: {nats: {queue: all}}"];

    assert_eq!(
        diff(&old, &next_store(&[queue])),
        "pricing onQuote: reply added\npricing onQuote: queue changed from unset to \"all\"\n"
    );
}

#[test]
fn a_changed_interaction_or_pipeline_breaks() {
    // Restores the version, which leaves the unedited plant.
    let old = next_plant(&[[PLANNER, "version: 1.1.0}", "version: 1.0.0}"]]);
    let cases: [(&[Edit<'_>], &str); 13] = [
        (
            &[[PLANNER, "    inspect:", "    survey:"], [PLANNER, ": inspect,", ": survey,"]],
            "interaction inspect: removed",
        ),
        (
            &[
                [PLANNER, "site: {source", "hall: {source"],
                [PLANNER, "{input: site}", "{input: hall}"],
            ],
            "interaction inspect: inputs.site removed",
        ),
        (
            &[[PLANNER, "inputs: {", "inputs: {shift: {source: argument, tokenType: Peer}, "]],
            "interaction inspect: inputs.shift added",
        ),
        (
            &[[SCHEMAS, "Site: {type: string}", "Site: {type: integer}"]],
            "interaction inspect: inputs.site.schema changed",
        ),
        // Shortens `Peer`, the type of the input `crew`.
        (
            &[[PLANNER, "maxLength: 20", "maxLength: 9"]],
            "interaction inspect: inputs.crew.tokenType changed",
        ),
        (
            &[[PLANNER, "approvals: {type: integer}", "approvals: {type: number}"]],
            "interaction inspect: aggregation.outputSchema changed",
        ),
        (&[[PLANNER, "count.v1", "list.v1"]], "interaction inspect: aggregation.version changed"),
        (
            &[[PLANNER, "numerator: 2", "numerator: 3"]],
            "interaction inspect: completion.quorum.fraction.numerator changed from 2 to 3",
        ),
        (
            &[[PLANNER, "payload#/fence", "payload#/attempt"]],
            "interaction inspect: correlation.fence changed",
        ),
        (&[[PLANNER, "approveSite:", "approveHall:"]], "pipeline approveSite: removed"),
        // Comments out the pipeline's second step.
        (
            &[[PLANNER, "- {operation: sendNotice", "# {operation: sendNotice"]],
            "pipeline approveSite: steps.1 removed",
        ),
        (
            &[[PLANNER, "{api: jetstream, consumer: answers}", "{api: core}"]],
            "onAnswer: subscribe.api changed",
        ),
        // Comments out the rest of the channel's line.
        (
            &[[PLANNER, "}, publisherIdentity:", "}} # publisherIdentity:"]],
            "onAnswer: publisherIdentity removed",
        ),
    ];

    for (edits, expected) in cases {
        let found = diff(&old, &next_plant(edits));
        assert!(found.contains(&format!("breaks: planner {expected}")), "{expected}: {found}");
    }
}

#[test]
fn additions_settings_and_local_names_do_not_break() {
    let plant = Plant::new();
    let old = Bundle::read(plant.folder()).unwrap();
    let text = std::fs::read_to_string(plant.path(PLANNER)).unwrap();
    // `survey` is a copy of the interaction `inspect`, to be inserted before the pipelines.
    let inspect = &text[text.find("    inspect:").unwrap()..text.find("  pipelines:").unwrap()];
    let survey = inspect.replace("inspect:", "survey:") + "  pipelines:";

    let cases: [(&[Edit<'_>], &str); 7] = [
        (&[[PLANNER, "  pipelines:", &survey]], "planner interaction survey: added\n"),
        (
            &[[
                PLANNER,
                "notice: {parameters: {}}",
                "notice: {parameters: {}, filters: {all: '>'}}",
            ]],
            "planner sendNotice filter all: added\n",
        ),
        (
            &[[PLANNER, "ServerVersion: 2.11.0", "ServerVersion: 2.12.0"]],
            "planner: deployment.minimumServerVersion changed from \"2.11.0\" to \"2.12.0\"\n",
        ),
        // Renaming an adapter or a token type together with its use is not a change.
        (
            &[
                [PLANNER, "    count: {", "    tally: {"],
                [PLANNER, "aggregation: count", "aggregation: tally"],
            ],
            "",
        ),
        (&[[PLANNER, "    Op: {", "    Id: {"], [PLANNER, "tokenType: Op", "tokenType: Id"]], ""),
        // Nor is editing a description or a title.
        (&[[PLANNER, "description: Approvals", "description: Votes"]], ""),
        (&[[SCHEMAS, "Site: {type: string}", "Site: {title: Hall, type: string}"]], ""),
    ];
    for (edits, expected) in cases {
        assert_eq!(diff(&old, &next_plant(edits)), expected);
    }
}

#[test]
fn a_change_inside_a_recursive_schema_breaks() {
    let with_site = |schema| next_plant(&[[SCHEMAS, "Site: {type: string}", schema]]);
    let old = with_site("Site: {maxItems: 3, items: {$ref: '#/Site'}}");
    let described = with_site("Site: {title: Hall, maxItems: 3, items: {$ref: '#/Site'}}");
    let changed = with_site("Site: {maxItems: 2, items: {$ref: '#/Site'}}");

    assert_eq!(diff(&old, &described), "");
    assert!(diff(&old, &changed).contains("breaks: planner sendAsk: messages changed"));
}
