//! On another team's topic, a subscription skips a record of an unlisted type even if it is
//! unreadable. It holds an unreadable record that it may need, and one that has Countersign's own
//! fields or headers but is not a valid event.

use super::external::Reader;
use crate::app::eventually;
use crate::inbox::topics::fixture::query_column;
use crate::wire::consumers::{accept_and_record_bodies, wait_for_offset};
use Outcome::{Delivered, Held, Skipped};

/// Accepts only records of the producer's type `Sent`, of up to 8,192 bytes.
const ONLY_SENT_TYPE: &str =
    "contracts = ['parcel.sent']\ntypes = ['Sent=parcel.sent']\nrecord-bytes = 8192";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Outcome {
    Delivered,
    Held,
    Skipped,
}

/// A record's value and headers, and its expected outcome.
type Case<'a> = (&'a str, &'a [(&'a str, &'a str)], Outcome);

/// Sends each case's record under its own key, so that none blocks another, and checks what becomes
/// of it.
async fn assert_outcomes(settings: &str, cases: &[Case<'_>]) {
    let reader = Reader::new(&format!("id = 'offset'\n{settings}")).await;
    let (app, bodies) = (&reader.app, accept_and_record_bodies(&reader.billing));
    for (offset, (value, headers, _)) in cases.iter().enumerate() {
        reader.send(offset.to_string().as_bytes(), Some(value.as_bytes()), headers).await;
    }

    let _serving = app.serve();
    wait_for_offset(app, cases.len()).await;
    let held = query_column(app, "SELECT record_offset::text FROM countersign.inbox_hold").await;
    let bodies = bodies.lock().unwrap();

    for (offset, (_, headers, expected)) in cases.iter().enumerate() {
        // An external record's sequence is its offset.
        let outcome = if bodies.iter().any(|body| body["aggregate"]["sequence"] == offset) {
            Delivered
        } else if held.contains(&offset.to_string()) {
            Held
        } else {
            Skipped
        };
        assert_eq!(outcome, *expected, "record {offset} with {headers:?}");
    }
}

/// `types` lists `Sent` but not `Lost`. An unreadable record is held if its type is `Sent` or
/// cannot be determined, as in a truncated structured CloudEvent. A truncated Countersign envelope
/// is held whatever its type header says.
#[tokio::test(flavor = "multi_thread")]
async fn skips_an_unlisted_type_whatever_its_content() {
    let (lost, sent, too_large) = (("type", "Lost"), ("type", "Sent"), "x".repeat(9_000));
    let binary_data = r#"{"specversion": "1.0", "id": "1", "source": "/a", "type": "Lost", "data_base64": "AA=="}"#;

    let cases: &[Case<'_>] = &[
        ("<a/>", &[lost], Skipped),
        ("[1]", &[lost], Skipped),
        (&too_large, &[lost], Skipped),
        // A schema registry's framing, although no registry is configured.
        ("\0\0\0\0\x01a", &[lost], Skipped),
        (binary_data, &[], Skipped),
        ("<a/>", &[sent], Held),
        ("<a/>", &[], Held),
        (
            r#"{"type": "Sent", "#,
            &[("type", "json"), ("content-type", "application/cloudevents+json")],
            Held,
        ),
        (r#"{"envelopeVersion":1,"#, &[lost], Held),
        ("{}", &[sent], Delivered),
    ];
    assert_outcomes(ONLY_SENT_TYPE, cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_a_quoted_or_wrapped_cloud_event_type() {
    let event = |id, kind| {
        [("ce_specversion", "1.0"), ("ce_source", "/a"), ("ce_id", id), ("ce_type", kind)]
    };
    let cases: &[Case<'_>] = &[
        ("{}", &event("1", "\"Sent\""), Delivered),
        ("{}", &event("2", r#"{"schema": null, "payload": "Sent"}"#), Delivered),
        ("{}", &event("3", "\"Lost\""), Skipped),
    ];
    assert_outcomes(ONLY_SENT_TYPE, cases).await;
}

/// A record counts as a Countersign event only if its markers have Countersign's syntax, such as an
/// integer `envelopeVersion`, or a contract name with an integer version. The first six records do
/// not, so they are delivered as another team's. The rest look like Countersign events but are
/// invalid, so they are held.
#[tokio::test(flavor = "multi_thread")]
async fn countersign_field_names_with_foreign_values_do_not_mark_an_outbox_record() {
    let (valid_contract, invalid_contract) = (("contract-id", "shop.paid"), ("contract-id", "C-7"));
    let (version, sequence) = (("payload-version", "1"), ("aggregate-sequence", "3"));

    let cases: &[Case<'_>] = &[
        (r#"{"body":{},"envelopeVersion":"2.0"}"#, &[], Delivered),
        (r#"{"envelopeVersion":1.5,"body":{}}"#, &[], Delivered),
        ("{}", &[invalid_contract, version], Delivered),
        ("{}", &[valid_contract, ("payload-version", "2.0")], Delivered),
        ("{}", &[invalid_contract, sequence], Delivered),
        ("{}", &[("ce_contractid", "C-7"), ("ce_payloadversion", "2")], Delivered),
        (r#"{"eventId":"e","envelopeVersion":2}"#, &[], Held),
        (
            r#"{"envelopeVersion":"1","contractId":"a.b","payloadVersion":1,"logicalDestination":"c"}"#,
            &[],
            Held,
        ),
        ("{}", &[valid_contract, version], Held),
        ("{}", &[valid_contract, version, ("aggregate-sequence", "x")], Held),
        ("{}", &[invalid_contract, version, sequence, ("event-index", "0")], Held),
    ];
    assert_outcomes("", cases).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_notice_names_the_skipped_types_until_a_record_matches() {
    let reader = Reader::new(&format!("id = 'offset'\n{ONLY_SENT_TYPE}")).await;
    let app = &reader.app;
    let notice = || {
        let notices = crate::status::status(app)["notices"].as_array().unwrap().clone();
        notices.into_iter().find(|notice| notice["code"] == "NOTHING_MATCHED")
    };

    // Send 15 unlisted types. The notice names only ten, `Shipped10` to `Shipped19`.
    for number in 10..25 {
        reader.send(b"a", Some(b"{}"), &[("type", &format!("Shipped{number}"))]).await;
    }

    let serving = app.serve();
    let text = eventually("the notice", async || notice()).await.to_string();
    assert!(text.contains("parcel.sent") && text.matches("Shipped").count() == 10, "{text}");
    serving.logged("Shipped19").await;

    // It outlasts the process, and is not repeated after a match.
    serving.stop().await;
    let serving = app.serve();
    assert!(notice().is_some());
    reader.send(b"a", Some(b"{}"), &[("type", "Sent")]).await;
    eventually("the notice is gone", async || notice().is_none().then_some(())).await;

    serving.stop().await;
    let serving = app.serve();
    reader.send(b"a", Some(b"{}"), &[("type", "Lost")]).await;

    // The 15 records above, `Sent` and `Lost`.
    wait_for_offset(app, 17).await;
    assert_eq!(notice(), None);
    assert!(!serving.log().contains("NOTHING_MATCHED"));
}
