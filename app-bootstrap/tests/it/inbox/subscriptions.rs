//! A webhook subscription posts each event with a signature and retries after a 503. It holds an
//! event that gets a 422, and skipping that event needs an approval.

mod brokers;
mod certificates;
pub(super) mod failing;
pub(super) mod networks;
mod pause;
mod proxy;
pub(super) mod records;

use crate::EXIT_REJECTED;
use crate::app::{TestApp, eventually, get};
use crate::health::enable_metrics;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Answers one request: 503 if `busy`, 422 for the aggregate `order-2`, and otherwise success.
/// Records the accepted events.
async fn answer(mut stream: TcpStream, accepted: Arc<Mutex<Vec<String>>>, busy: bool) {
    let (mut request, mut part) = (Vec::new(), [0; 4096]);
    // The body is an envelope, which ends with its payload object.
    while !request.ends_with(b"}}") {
        match stream.read(&mut part).await {
            Ok(length) if length > 0 => request.extend_from_slice(&part[..length]),
            _ => return,
        }
    }

    let request = String::from_utf8(request).unwrap();
    assert!(request.contains("webhook-signature: v1,"), "{request}");
    let (_, id) = request.split_once("webhook-id: ").unwrap();
    let status = if busy {
        503
    } else if request.contains(r#""id":"order-2""#) {
        422
    } else {
        accepted.lock().unwrap().push(id.lines().next().unwrap().to_owned());
        204
    };
    let answer = format!("HTTP/1.1 {status} Any\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");

    // The sender may have been killed.
    let _ = stream.write_all(answer.as_bytes()).await;
}

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn delivers_every_event_and_holds_a_rejected_one() {
    let app = TestApp::ready().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let subscription = format!(
        "[subscriptions.{}]\ndestination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]\n\
         url = \"http://{}/events\"\nsecret = \"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n\n[destinations.shop-events]",
        app.topic.replace('_', "-"),
        listener.local_addr().unwrap()
    );
    app.edit("[destinations.shop-events]", &subscription);

    let address = enable_metrics(&app);
    let accepted = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&accepted);
    tokio::spawn(async move {
        // Only the first request gets a 503.
        let mut busy = true;
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(answer(stream, Arc::clone(&recorded), busy));
            busy = false;
        }
    });

    let serving = app.serve_fast();
    app.append(1..=5).await;
    eventually("four events", async || (accepted.lock().unwrap().len() == 4).then_some(())).await;

    let held = eventually("the fifth is held", async || {
        let described = app.described();
        let reasons = described.first()?["reasons"].as_array()?.clone();
        reasons.into_iter().find(|reason| reason["code"] == "RECORDS_HELD")
    });
    let held = held.await;

    // A held record is reported, but stops none of the process's roles.
    assert_eq!(held["stops"], serde_json::json!([]), "{held}");

    // The metrics count one held record and four applied ones.
    let metrics = eventually("it is counted", async || {
        let page = get(&address, "/metrics")?;
        let held =
            page.lines().find(|line| line.starts_with("countersign_consumer_held_records"))?;
        held.ends_with(" 1.0").then_some(page)
    });
    let metrics = metrics.await;
    let applied = metrics.lines().find(|line| line.contains("outcome=\"APPLIED\""));
    assert!(applied.is_some_and(|line| line.ends_with(" 4")), "{metrics}");

    // The list starts with the record's name, and `inbox show` suggests a retry.
    let listed = app.run(&["inbox", "list"]);
    let (record, _) = listed.split_once(' ').unwrap();
    let printed_status = app.run(&["inbox", "show", record]);
    assert!(
        printed_status.contains(&format!("countersign inbox retry {record}")),
        "{printed_status}"
    );

    // A URL's fragment or query marker in a record's name must not be cut off silently.
    for suffix in ["#1", "?1"] {
        let mistyped = app.output(&["inbox", "show", &format!("{record}{suffix}")]);
        assert!(!mistyped.status.success(), "`{suffix}` was dropped");
    }

    // A skip is rejected without an approval, and empties the list with one.
    let audit_flags = ["--reference", "INC-1", "--reason", "nobody needs it"];
    let skip = [&["inbox", "skip", record][..], &audit_flags].concat();
    assert_eq!(app.output(&skip).status.code(), Some(EXIT_REJECTED), "without an approval");

    app.run(&[&skip[..], &["--approval", "CHG-1"]].concat());
    assert!(app.run(&["inbox", "list"]).is_empty());
    assert_eq!(serving.stop().await, Some(0));

    let mut accepted = accepted.lock().unwrap().clone();
    accepted.dedup();
    assert_eq!(accepted.len(), 4, "no duplicates without a crash");
}
