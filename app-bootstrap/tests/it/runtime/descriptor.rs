//! `describe` and the metrics show whether a process serves the operator API, when its client
//! certificates expire, and how often its consumers rebalance.

use crate::app::{TestApp, eventually, get};
use crate::receiver::Receiver;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use std::time::Duration;
use testkit::replace_file;

async fn await_descriptor(app: &TestApp) -> Value {
    eventually("the relay starts", async || {
        app.described().pop().filter(|descriptor| descriptor["runtimeState"] != "STARTING")
    })
    .await
}

/// Adds a subscription and a metrics endpoint.
/// Returns the receiver's URL and the endpoint's address.
fn subscribe(app: &TestApp, settings: &str) -> (String, String) {
    let (receiver, [port]) = (Receiver::start(Duration::ZERO), testkit::ports::reserve());
    receiver.subscribe(app, "billing", settings);
    let metrics = format!("127.0.0.1:{port}");
    app.edit("[kafka]", &format!("[metrics]\nlisten = '{metrics}'\n[kafka]"));
    (format!("http://{}", receiver.address), metrics)
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_whether_the_operator_endpoint_is_served() {
    let app = TestApp::ready().await;
    let serving = app.serve();
    assert_eq!(await_descriptor(&app).await["operatorEndpoint"], false);
    serving.stop().await;
    app.edit("[kafka]", "[operators]\nlisten = '127.0.0.1:0'\n[kafka]");
    let _serving = app.serve();
    assert_eq!(await_descriptor(&app).await["operatorEndpoint"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn counts_rebalances() {
    let app = TestApp::ready().await;
    let (_, metrics) = subscribe(&app, "");
    let serving = app.serve();
    serving.logged("partitions assigned").await;
    let page = get(&metrics, "/metrics").unwrap();
    let counter =
        r#"countersign_consumer_rebalances_total{messaging_consumer_group_name="billing"} "#;
    assert!(page.contains(counter), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_the_expiry_of_the_client_certificate_in_use() {
    let (app, key) = (TestApp::ready().await, KeyPair::generate().unwrap());

    // Writes a certificate for the key, which expires at the start of the year.
    let issue = |year, key: &KeyPair| {
        let mut parameters = CertificateParams::default();
        parameters.not_after = date_time_ymd(year, 1, 1);
        replace_file(app.path().join("certificate"), parameters.self_signed(key).unwrap().pem());
    };
    issue(2100, &key);
    replace_file(app.path().join("key"), key.serialize_pem());

    let setting = |name| format!("{name} = 'secret://file{}/{name}'\n", app.path().display());
    let (url, metrics) = subscribe(&app, &["certificate", "key"].map(setting).concat());
    app.edit(&url, &url.replace("http", "https"));

    let serving = app.serve_fast();
    let expiry = async || await_descriptor(&app).await["clientCertificates"].take();
    let expiring_in = |year| json!({ "subscriptions.billing.certificate": { "expiresAt": format!("{year}-01-01T00:00:00Z") } });
    eventually("the certificate is listed", async || {
        (expiry().await == expiring_in(2100)).then_some(())
    })
    .await;

    // That is 2100-01-01 in Unix seconds.
    let gauge = r#"certificate_expiry_timestamp_seconds{name="subscriptions.billing.certificate"} 4102444800"#;
    assert!(get(&metrics, "/metrics").unwrap().contains(gauge));

    // This certificate does not match the key file, so the previous one stays in use.
    issue(2101, &KeyPair::generate().unwrap());
    serving.logged("SECRETS_REFUSED").await;
    assert_eq!(expiry().await, expiring_in(2100));

    issue(2102, &key);
    serving.logged("secrets reloaded").await;
    assert_eq!(expiry().await, expiring_in(2102));
}

#[tokio::test(flavor = "multi_thread")]
async fn keeps_the_expiry_and_reports_an_sslcert_that_is_renewed_without_its_key() {
    let app = TestApp::ready().await;

    // Writes a certificate that expires at the start of the year, and returns its new key.
    let issue = |year| {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::default();
        parameters.not_after = date_time_ymd(year, 1, 1);
        replace_file(app.path().join("client.crt"), parameters.self_signed(&key).unwrap().pem());
        key.serialize_pem()
    };
    let expires_in = |descriptor: &Value, year| {
        descriptor["clientCertificates"]["database"]["expiresAt"]
            == format!("{year}-01-01T00:00:00Z")
    };

    replace_file(app.path().join("client.key"), issue(2100));
    app.edit(
        "secret://env/DATABASE_URL",
        &format!("{}?sslcert=client.crt&sslkey=client.key", app.url),
    );
    let serving = app.serve_fast();
    eventually("it is listed", async || {
        expires_in(&await_descriptor(&app).await, 2100).then_some(())
    })
    .await;

    let new_key = issue(2101);
    serving.logged("does not match its key").await;
    crate::status::await_status_problems(&app, &["SECRETS_REFUSED"]).await;
    assert!(expires_in(&await_descriptor(&app).await, 2100));

    replace_file(app.path().join("client.key"), new_key);
    crate::status::await_status_problems(&app, &[]).await;
    assert!(expires_in(&await_descriptor(&app).await, 2101));
}
