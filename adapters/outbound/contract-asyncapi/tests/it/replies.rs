//! `bundle check` compares the reply that a linked requester expects with the one that its
//! responder declares. A link declares that one contract's operation sends to another's.
//!
//! `Folder::store` has two contracts: the till's `askPrice` is linked to the pricing service's
//! `onQuote`. Both declare the reply `price`, with the integer `cents`, on a channel whose null
//! address stands for the request's inbox. An edit is `[file, old text, new text]`.

use crate::folder::{Edit, Folder, PRICING, TILL};
use outbound_contract_asyncapi::{Language, Options};
use std::collections::BTreeMap;

/// The text of the reply's message, and of the operation's `reply`, in both contracts.
const PRICE: &str =
    "{payload: {type: object, required: [cents], properties: {cents: {type: integer}}}}";
const REPLY: &str = "reply: {channel: {$ref: '#/channels/answer'}}";

// Changes to the pricing service's reply.
pub(crate) const A_STRING: Edit<'_> = [PRICING, "cents: {type: integer}", "cents: {type: string}"];
pub(crate) const ANOTHER_FIELD: Edit<'_> =
    [PRICING, "[cents], properties: {cents:", "[price], properties: {price:"];
pub(crate) const ANOTHER_SUBJECT: Edit<'_> = [PRICING, "address: null", "address: prices.quoted"];
/// The former reply channel gets an address, because only a reply channel may lack one.
pub(crate) const NO_REPLY: [Edit<'_>; 2] = [[PRICING, REPLY, ""], ANOTHER_SUBJECT];

/// Makes the till expect its reply on a fixed subject.
const FIXED_SUBJECT: [Edit<'_>; 2] =
    [[TILL, "address: null", "address: prices.quoted"], [TILL, "requestReply:", "# requestReply:"]];

/// Replaces `price:`, to add a second reply message before it.
const ANOTHER_MESSAGE: &str = "      refusal: {payload: {type: string}}\n      price:";

/// Asserts that both `bundle check` and the list of operation pairs give this reason.
#[track_caller]
fn assert_refused(edits: &[Edit<'_>], reason: &str) {
    let folder = Folder::store(edits);

    let found = folder.check();
    assert!(found.contains(": LINK_REPLY at /x-nats-contract/links/0\n"), "{edits:?}: {found}");
    assert!(found.contains(reason), "{found}");

    let pairs = folder.bundle().pairs().unwrap();
    assert!(pairs[0].differs.as_ref().unwrap().contains(reason), "{pairs:?}");
}

#[track_caller]
fn assert_accepted(edits: &[Edit<'_>]) {
    let folder = Folder::store(edits);

    assert_eq!(folder.check(), "", "{edits:?}");
    assert_eq!(folder.bundle().pairs().unwrap()[0].differs, None, "{edits:?}");
}

#[test]
fn refuses_a_reply_that_the_requester_would_reject() {
    assert_refused(
        &[A_STRING],
        r#"/payload/properties/cents/type: the sender has "string", and the receiver has "integer""#,
    );
    assert_refused(&[ANOTHER_FIELD], "/payload/properties/price");
    assert_refused(&[[PRICING, "      price:", ANOTHER_MESSAGE]], "can reply with `refusal`");
    // A message without a schema allows any payload, and so does a reply without messages.
    assert_refused(&[[PRICING, PRICE, "{}"]], "can reply with `price`");
    assert_refused(&[[PRICING, &format!("\n      price: {PRICE}"), " {}"]], "any payload");

    let header = "price: {headers: {type: object, required: [currency]}, ";
    assert_refused(&[[TILL, "price: {", header]], "/headers");
}

#[test]
fn refuses_a_reply_that_would_not_arrive() {
    assert_refused(&NO_REPLY, "onQuote declares none");
    assert_refused(&[ANOTHER_SUBJECT], "replies on prices.quoted");
    assert_refused(&FIXED_SUBJECT, "expects its reply on prices.quoted");

    let elsewhere = [PRICING, "address: null", "address: prices.answered"];
    assert_refused(&[FIXED_SUBJECT[0], FIXED_SUBJECT[1], elsewhere], "replies on prices.answered");

    assert_refused(
        &[
            [TILL, "reply: {", "reply: {address: {location: '$message.header#/replyTo'}, "],
            [PRICING, "reply: {", "reply: {address: {location: '$message.header#/inbox'}, "],
        ],
        "$message.header#/inbox",
    );
}

#[test]
fn accepts_a_reply_that_the_requester_accepts() {
    assert_accepted(&[]);
    assert_accepted(&[[PRICING, "{type: integer}", "{description: With tax, type: integer}"]]);

    // The requester may accept more than the responder sends.
    assert_accepted(&[[TILL, "      price:", ANOTHER_MESSAGE]]);
    assert_accepted(&[[TILL, PRICE, "{}"]]);
    assert_accepted(&[[TILL, PRICE, "{payload: {description: Anything}}"]]);
    assert_accepted(&[[PRICING, "price: {", "price: {headers: {type: object}, "]]);

    // The responder's channel has a second message, but its reply lists only `price`.
    let listed = "reply: {messages: [{$ref: '#/channels/answer/messages/price'}], ";
    assert_accepted(&[[PRICING, "      price:", ANOTHER_MESSAGE], [PRICING, "reply: {", listed]]);

    // The till expects no reply.
    assert_accepted(&[FIXED_SUBJECT[0], FIXED_SUBJECT[1], [TILL, REPLY, ""]]);
}

/// The reply channels have no operations that a link of their own could name.
#[test]
fn a_link_covers_the_fixed_subject_of_its_reply() {
    assert_accepted(&[FIXED_SUBJECT[0], FIXED_SUBJECT[1], ANOTHER_SUBJECT]);
}

/// An application that only watches requests must be linked too, because it shares their subjects.
#[test]
fn a_receiver_need_not_reply_if_another_one_does() {
    let folder = Folder::store(&[]);
    let auditor = "auditor/asyncapi.yaml";
    folder.write(auditor, &folder.read(PRICING).replace("example:pricing", "example:auditor"));
    folder.edit([
        TILL,
        "  links:\n",
        "    auditor: {contract: urn:example:auditor, version: 1.0.0, path: auditor/asyncapi.yaml, sha256: ''}\n  \
         links:\n    - {send: askPrice, receive: {contract: auditor, operation: onQuote}}\n",
    ]);

    // The auditor, a linked copy of the pricing service, may not send a wrong reply.
    let [_, integer_cents, string_cents] = A_STRING;
    folder.edit([auditor, integer_cents, string_cents]);
    folder.lock();
    assert!(folder.check().contains("LINK_REPLY"));

    // It may send none.
    for [_, old, new] in NO_REPLY {
        folder.edit([auditor, old, new]);
    }
    folder.lock();
    assert_eq!(folder.check(), "");
}

#[test]
fn a_recursive_reply_passes_only_if_both_sides_refer_to_one_schema() {
    let folder = Folder::store(&[]);
    folder.write("trees.yaml", "Oak: {items: {$ref: '#/Oak'}}\nElm: {not: {$ref: '#/Elm'}}\n");
    for file in [TILL, PRICING] {
        folder.edit([file, PRICE, "{payload: {$ref: '../trees.yaml#/Oak'}}"]);
    }
    folder.lock();
    assert_eq!(folder.check(), "");

    folder.edit([PRICING, "#/Oak", "#/Elm"]);
    folder.lock();
    assert!(folder.check().contains("LINK_UNPROVED"));
    // A finding about a reply does not prevent the bundle from running.
    folder.bundle().runtime(None, &Options::default()).unwrap();
}

#[test]
fn a_bundle_with_a_wrong_reply_still_generates_provisions_and_runs() {
    let folder = Folder::store(&[A_STRING]);
    assert!(folder.init().contains("LINK_REPLY"));

    let bundle = folder.bundle();
    let options = Options::default();
    bundle.generate(Language::Rust, &options).unwrap();
    bundle.resources(None, &BTreeMap::new(), &options).unwrap();
    bundle.runtime(None, &options).unwrap();
}

#[test]
fn refuses_a_reply_address_that_the_requester_does_not_send() {
    let in_header = "reply: {address: {location: '$message.header#/replyTo'}, ";
    assert_refused(&[[PRICING, "reply: {", in_header]], "askPrice does not send one there");
    assert_accepted(&[[PRICING, "reply: {", in_header], [TILL, "reply: {", in_header]]);
}

#[test]
fn refuses_correlation_ids_in_different_places() {
    let in_header =
        |field: &str| format!("correlationId: {{location: '$message.header#/{field}'}}");
    // Each replaces `price: {`, the start of the reply's message.
    let ours = format!("price: {{{}, ", in_header("ours"));
    let theirs = format!("price: {{{}, ", in_header("theirs"));
    let in_trait = format!("price: {{traits: [{{{}}}], ", in_header("theirs"));

    for other in [&theirs, &in_trait] {
        assert_refused(&[[TILL, "price: {", &ours], [PRICING, "price: {", other]], "#/theirs");
    }
    assert_accepted(&[[TILL, "price: {", &ours], [PRICING, "price: {", &ours]]);
    // A side that declares no location fits any.
    assert_accepted(&[[PRICING, "price: {", &theirs]]);
}

#[test]
fn a_multi_format_schema_equals_its_plain_form_wherever_it_stands() {
    let wrapped = |schema: &str| {
        format!("{{schemaFormat: 'application/schema+json;version=draft-07', schema: {schema}}}")
    };
    let headers = "{type: object, required: [currency]}";
    assert_accepted(&[
        [TILL, "price: {", &format!("price: {{headers: {headers}, ")],
        [PRICING, "price: {", &format!("price: {{headers: {}, ", wrapped(headers))],
    ]);

    let named =
        |schema| format!("components: {{schemas: {{cents: {}}}}}\nchannels:", wrapped(schema));
    let referred =
        [PRICING, "cents: {type: integer}", "cents: {$ref: '#/components/schemas/cents'}"];
    assert_accepted(&[referred, [PRICING, "channels:", &named("{type: integer}")]]);
    assert_refused(&[referred, [PRICING, "channels:", &named("{type: string}")]], "/cents/type");
}
