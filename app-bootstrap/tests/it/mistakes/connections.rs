//! The error for a failed connection names the address, the step that failed (such as the name
//! lookup or the TLS handshake) and the remedy. Unauthenticated pages, such as `/readyz`, omit the
//! address. `hunter2` stands for a secret, which no output may contain.

use super::assert_mentions;
use crate::app::{TestApp, eventually, get};
use crate::health::enable_metrics;
use crate::receiver::{Receiver, append};
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::time::Duration;
use testkit::kafka::gateway::Gateway;

/// The resolver rejects an empty label without asking a name server.
const UNKNOWN_HOST: &str = "no..such:9092";
const HTTP_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\r\n";
/// A TLS record with the fatal alert `internal_error`.
const TLS_ALERT: &[u8] = &[0x15, 0x03, 0x03, 0x00, 0x02, 0x02, 0x50];

fn closed_port() -> SocketAddr {
    let [port] = testkit::ports::reserve();
    ([127, 0, 0, 1], port).into()
}

/// Starts a server that sends these bytes once on each connection, and returns its address.
fn answering(answer: &'static [u8]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let _ = stream.read(&mut [0; 4096]);
                let _ = stream.write_all(answer);

                // Closing with an unread request would reset the connection, and lose the answer.
                let _ = stream.shutdown(Shutdown::Write);
                let _ = std::io::copy(&mut stream, &mut std::io::sink());
            });
        }
    });
    address
}

/// Writes a variant of the profile, and returns the output of a command that fails with it.
fn output_of_failure(
    app: &TestApp,
    name: &str,
    edit: impl Fn(String) -> String,
    command: &str,
) -> String {
    let file = format!("{name}.toml");
    let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
    std::fs::write(app.path().join(&file), edit(profile)).unwrap();

    let output =
        app.output(&Vec::from_iter(["--profile", &file].into_iter().chain(command.split(' '))));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(!output.status.success() && !text.contains("hunter2"), "{text}");
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[tokio::test(flavor = "multi_thread")]
async fn preflight_tells_wrong_kafka_addresses_apart() {
    let app = &TestApp::ready().await;
    app.edit("[kafka]", "[kafka]\ntimeout = '3s'");

    let controller = Gateway::to(&app.brokers).await;
    controller.imitate_controller();

    // Each case is a broker address, with the expected step, cause and remedy.
    let cases = [
        (UNKNOWN_HOST.to_owned(), "name lookup for", "", "Check the configured host name"),
        (closed_port().to_string(), "connection to", "Connection refused", "server is running"),
        (
            answering(HTTP_RESPONSE),
            "protocol exchange with",
            "the server answered in HTTP",
            "a Kafka listener",
        ),
        (
            answering(TLS_ALERT),
            "protocol exchange with",
            "the server closed the connection",
            "turns TLS on",
        ),
        (
            controller.address.to_string(),
            "protocol exchange with",
            "the listener does not support Metadata requests",
            "a KRaft controller's",
        ),
    ];

    let (gateway, advertised) = (Gateway::to(&app.brokers).await, closed_port());
    gateway.advertise(advertised);

    // Each case waits for the timeout, so they run concurrently. In the first, the configured
    // address works, but the broker advertises a closed port.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let edit =
                |profile: String| profile.replace(&app.brokers, &gateway.address.to_string());
            let text = output_of_failure(app, "advertised", edit, "preflight");
            let address = format!("(address {advertised}, advertised and not configured: ");
            assert_mentions(&text, &[&address, "`advertised.listeners`"]);
        });

        for (number, (address, step, cause, remedy)) in cases.iter().enumerate() {
            scope.spawn(move || {
                let edit = |profile: String| profile.replace(&app.brokers, address);
                let text = output_of_failure(app, &number.to_string(), edit, "preflight");
                let diagnosis = format!("the {step} Kafka failed (address {address}: {cause}");
                assert_mentions(&text, &["BROKER_UNAVAILABLE", &diagnosis, remedy]);
                assert!(!text.contains("resumes automatically"), "{text}");
            });
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_logs_a_wrong_advertised_address_and_keeps_it_off_its_pages() {
    let app = TestApp::ready().await;
    let (gateway, advertised) = (Gateway::to(&app.brokers).await, closed_port());
    gateway.advertise(advertised);
    app.edit(&app.brokers, &gateway.address.to_string());
    app.edit("[kafka]", "[kafka]\ntimeout = '2s'");
    Receiver::start(Duration::ZERO).subscribe(&app, "billing", "");
    let metrics = enable_metrics(&app);

    let serving = app.serve_fast();
    let diagnosis = format!("failed (address {advertised}, advertised and not configured: ");
    for about in ["brokers: ", "billing"] {
        let is_logged = |line: &str| line.contains(about) && line.contains(&diagnosis);
        eventually(about, async || serving.log().lines().any(is_logged).then_some(())).await;
    }

    let public = "the connection to Kafka failed. A broker advertised this address.";
    let readiness = async || get(&metrics, "/readyz").filter(|page| page.contains(public));
    let readiness = eventually(public, readiness).await;
    assert_mentions(&readiness, &["`advertised.listeners`"]);

    let descriptor = app.described()[0].to_string();
    for page in [readiness, descriptor, get(&metrics, "/metrics").unwrap()] {
        assert!(!page.contains(&advertised.to_string()), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_and_preflight_name_a_nats_server() {
    let app = TestApp::migrated().await;
    let on_nats = |address: &str| {
        let profile = std::fs::read_to_string(app.path().join("countersign.toml")).unwrap();
        let (database, _) = profile.split_once("[kafka]").unwrap();
        format!(
            "{database}[nats]\nservers = ['nats://{address}']\nuser = 'shop'\npassword = 'hunter2'\n\
             [destinations.shop-events]\nstream = 'SHOP'\nsubject = 'shop.events'\n"
        )
    };

    let closed = closed_port().to_string();
    for (address, step) in [(UNKNOWN_HOST, "name lookup for"), (&closed, "connection to")] {
        let diagnosis = format!("the {step} NATS failed (address {address}: ");
        assert_mentions(
            &output_of_failure(&app, "nats", |_| on_nats(address), "preflight"),
            &[&diagnosis],
        );
        app.serve_profile("nats.toml").logged(&diagnosis).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_name_an_http_service_without_its_path() {
    let app = TestApp::ready().await;
    let registry = "contracts add --name shop.order.paid --subject paid-value --to shop-events --aggregate order";

    // Each service has its name in messages, its profile table, and a command that calls it.
    let services = [
        ("the schema registry", "[registry]\nurl = 'URL'", registry),
        (
            "Kafka Connect",
            "[cdc]\nconnect-url = 'URL'\nproperties = 'database.hostname=db'",
            "cdc verify",
        ),
    ];

    let refusing = answering(b"HTTP/1.1 401 No\r\nconnection: close\r\n\r\n");
    for (scheme, address, step) in [
        ("http", UNKNOWN_HOST.to_owned(), "name lookup for"),
        ("http", closed_port().to_string(), "connection to"),
        ("https", answering(HTTP_RESPONSE), "TLS handshake with"),
        ("http", answering(TLS_ALERT), "protocol exchange with"),
        ("http", refusing, "login to"),
    ] {
        for (service, table, command) in services {
            let table = table.replace("URL", &format!("{scheme}://{address}/hunter2"));
            let text =
                output_of_failure(&app, "http", |profile| format!("{profile}\n{table}\n"), command);
            assert_mentions(
                &text,
                &[&format!("the {step} {service} failed (address {address}"), "). Check"],
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn serve_logs_a_receivers_address_and_keeps_it_out_of_readiness() {
    let app = TestApp::ready().await;
    let (receiver, closed) = (Receiver::start(Duration::ZERO), closed_port());
    receiver.subscribe(&app, "billing", "");
    app.edit(&format!("{}/events", receiver.address), &format!("{closed}/hunter2"));
    let metrics = enable_metrics(&app);

    // Six failing aggregates are enough to count as an outage.
    append(&app, "order", 6, 6).await;

    let serving = app.serve_fast();
    serving.logged(&format!("the connection to the receiver failed (address {closed}: ")).await;

    let public = "the connection to the receiver failed. Check that the server is running";
    let readiness = async || get(&metrics, "/readyz").filter(|page| page.contains(public));
    let readiness = eventually(public, readiness).await;
    assert!(!readiness.contains(&closed.to_string()), "{readiness}");
    assert!(!serving.log().contains("hunter2"));
}
