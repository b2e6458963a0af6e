//! A running relay serves metrics and probes, copies an event's trace context to its record, and
//! exports sampled spans.

mod appends;
mod durability;

use crate::app::{PARTITIONS, TestApp, consumer, eventually, get};
use rdkafka::message::{Headers as _, Message as _};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Adds a metrics listener to the profile, and returns its address.
pub(crate) fn enable_metrics(app: &TestApp) -> String {
    let free = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = free.local_addr().unwrap().to_string();
    app.edit("[kafka]", &format!("[metrics]\nlisten = \"{address}\"\n\n[kafka]"));
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metrics_listener_serves_only_metrics_and_probes() {
    let app = TestApp::ready().await;
    let address = enable_metrics(&app);
    let _relay = app.serve();
    app.append(0..7).await;

    let page = eventually("seven events are counted", async || {
        let page = get(&address, "/metrics")?;
        let sent =
            page.lines().filter(|line| line.starts_with("messaging_client_sent_messages_total{"));
        let counts = sent.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u32>().ok());
        // The database is polled at startup and then every few seconds.
        let has_backlog = page.contains("countersign_outbox_oldest_age_seconds");
        // The Kafka clients report their statistics periodically too. The idle buffer has 64 MiB.
        let has_client_stats =
            page.contains("\ncountersign_producer_buffer_available_bytes 67108864.0\n");
        (has_backlog && has_client_stats && counts.sum::<u32>() == 7).then_some(page)
    });
    let page = page.await;
    assert!(page.contains("content-type: application/openmetrics-text"), "{page}");
    assert!(page.ends_with("# EOF\n"), "{page}");

    // The relay has one lane, or queue, for each partition.
    let lanes = format!(
        "countersign_relay_lanes{{messaging_destination_name=\"shop-events\"}} {PARTITIONS}"
    );
    assert!(page.contains(&lanes), "{page}");

    for (page, status) in [("/livez", "200"), ("/readyz", "200"), ("/descriptor", "404")] {
        let response = get(&address, page).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.0 {status}")), "{page}: {response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn propagates_trace_context_to_the_record_headers() {
    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let app = TestApp::ready().await;
    let _relay = app.serve();
    let append = "SELECT countersign.append('shop.order.placed', 'order-1', \
        '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}', traceparent => $1, tracestate => 'shop=1')";
    sqlx::query(append).bind(PARENT).execute(&mut app.connect().await).await.unwrap();
    app.records(1).await;

    let consumer = consumer(&app.brokers, &app.topic, PARTITIONS);
    let traces = eventually("the record", async || {
        let record = consumer.poll(Duration::from_millis(100))?.ok()?;
        let headers = record.headers()?.iter();
        let traces = headers.filter(|header| header.key.starts_with("trace"));
        let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
        Some(traces.map(|header| text(header.value.unwrap())).collect::<Vec<_>>())
    });
    assert_eq!(traces.await, [PARENT, "shop=1"]);
}

/// Responds 200 to every `POST`, and collects the bodies sent to `/v1/traces`.
fn collect_spans(listener: &TcpListener, spans: &Mutex<Vec<u8>>) {
    for stream in listener.incoming() {
        let mut reader = BufReader::new(stream.unwrap());
        let (mut head, mut line) = (String::new(), String::new());
        while line != "\r\n" {
            line.clear();
            if reader.read_line(&mut line).unwrap() == 0 {
                break;
            }
            head += &line.to_lowercase();
        }

        let Some((_, length)) = head.split_once("content-length: ") else {
            continue;
        };

        let mut body = vec![0; length.lines().next().unwrap().parse().unwrap()];
        reader.read_exact(&mut body).unwrap();
        if head.starts_with("post /v1/traces") {
            spans.lock().unwrap().extend(body);
        }

        let response = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
        reader.into_inner().write_all(response.as_bytes()).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_send_and_process_spans_only_for_sampled_traces() {
    let app = TestApp::ready().await;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());

    // One listener is both the trace collector and the webhook receiver.
    let subscription = format!(
        "[subscriptions.{}]\ndestination = \"shop-events\"\ncontracts = [\"shop.order.placed\"]\n\
         url = \"{address}/events\"\nsecret = \"MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\"\n\n[destinations.shop-events]",
        app.topic.replace('_', "-"),
    );
    app.edit("[destinations.shop-events]", &subscription);

    let spans = Arc::new(Mutex::new(Vec::new()));
    let collected = Arc::clone(&spans);
    std::thread::spawn(move || collect_spans(&listener, &collected));
    let variables =
        [("OTEL_EXPORTER_OTLP_ENDPOINT", &*address), ("OTEL_BSP_SCHEDULE_DELAY", "100")];
    let serving = app.serve_with("countersign.toml", &variables);

    let mut database = app.connect().await;
    // The trace `bb…b` is not sampled (flags 00), and `aa…a` is. A trace id has 32 hex digits.
    for (trace, flags) in [("b", "00"), ("a", "01")] {
        let append = "SELECT countersign.append('shop.order.placed', 'order-1', \
            '{\"customer\": \"Ada\", \"total\": \"1\", \"lines\": []}', traceparent => $1)";
        let append =
            sqlx::query(append).bind(format!("00-{}-00f067aa0ba902b7-{flags}", trace.repeat(32)));
        append.execute(&mut database).await.unwrap();
    }

    let exported =
        |bytes: &[u8]| spans.lock().unwrap().windows(bytes.len()).any(|part| part == bytes);
    for operation in ["send", "process"] {
        let name = format!("{operation} {}", app.topic);
        eventually(&name, async || exported(name.as_bytes()).then_some(())).await;
    }
    assert!(exported(&[0xaa; 16]) && !exported(&[0xbb; 16]), "only the sampled trace is exported");
    assert_eq!(serving.stop().await, Some(0));
}
