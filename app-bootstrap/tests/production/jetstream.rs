//! In production, the relay delivers to JetStream over TLS with only the documented permissions,
//! and reloads its credentials without a restart.

use crate::authority::Authority;
use crate::deployment::Deployment;
use crate::services::SECRET;
use crate::wait_until;
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use serde_json::json;
use std::fs;
use testkit::nats::{Nats, VERSIONS};
use testkit::stream::Stream;

#[test]
fn delivers_over_tls_and_reloads_its_password() {
    let (deployment, ca) = (Deployment::new("jetstream"), Authority::create("nats"));
    let (certificate, key) = ca.issue("localhost", ServerAuth);
    for (name, pem) in [("nats.pem", &certificate), ("nats.key", &key), ("nats-ca.pem", &ca.pem)] {
        fs::write(deployment.path(name), pem).unwrap();
    }

    // The permissions that the guide lists. The test itself connects as `admin`, without TLS.
    let permissions = json!({
        "publish": ["shop.events", "$JS.API.STREAM.INFO.SHOP", "$JS.API.STREAM.MSG.GET.SHOP"],
        "subscribe": ["_INBOX.>"],
    });
    let relay_user = |name: &str| json!({"user": name, "password": format!("{SECRET}-{name}"), "permissions": permissions});
    let users =
        json!([{"user": "admin", "password": "admin"}, relay_user("old"), relay_user("new")]);

    let tls =
        json!({"cert_file": deployment.path("nats.pem"), "key_file": deployment.path("nats.key")});
    let config = format!(
        "tls: {tls}\nallow_non_tls: true\nno_auth_user: admin\nauthorization {{ users: {users} }}"
    );
    let [_, newest_version] = VERSIONS;
    let nats = Nats::configured(newest_version, &config);
    let stream = Stream(&nats, "SHOP");
    stream.create("shop.events", json!({}));

    // Replace Kafka with NATS in the profile, at first without the CA and with a wrong password.
    let file = deployment.path("countersign.toml");
    let profile = fs::read_to_string(&file).unwrap();
    let (database, _) = profile.split_once("[kafka]").unwrap();
    let (port, password) = (nats.port(), deployment.secret("nats-password", "wrong"));
    let profile = format!(
        "{database}[nats]\nservers = ['tls://localhost:{port}']\nuser = 'old'\npassword = '{password}'\n\
         [destinations.shop-events]\nstream = 'SHOP'\nsubject = 'shop.events'\n"
    );

    fs::write(file, profile).unwrap();
    deployment.assert_preflight_reports(&["nats", "certificate"]);
    deployment.edit_profile("[nats]", "[nats]\nca-file = 'nats-ca.pem'");
    deployment.assert_preflight_reports(&["nats", "authorization violation"]);

    deployment.secret("nats-password", &format!("{SECRET}-old"));
    let relay = deployment.start();
    // A stream with a single replica causes only a warning.
    relay.await_log(&["TOPIC_NOT_DURABLE", "num_replicas is 1"]);
    deployment.append("before", 5);
    wait_until("the events are stored", || stream.messages().len() == 5);

    // Switch to the other user while the relay runs.
    deployment.secret("nats-password", &format!("{SECRET}-new"));
    deployment.edit_profile("user = 'old'", "user = 'new'");
    relay.reload();
    relay.await_log(&["secrets reloaded", "nats"]);
    deployment.append("after", 5);
    wait_until("the events are stored", || stream.messages().len() == 10);
    deployment.run("outbox verify --destination shop-events");
    relay.stop();
}
