//! `bundle provision` must connect to NATS with every kind of credentials and with TLS, and explain
//! a failure without printing a secret. It exits with 9 if it cannot connect, and with 2 for
//! invalid settings.

use crate::issuer::Issuer;
use crate::plant::Plant;
use crate::server::{Nats, VERSIONS, versions};
use crate::{CommandOutput, bundle};
use nkeys::KeyPair;
use serde_json::json;

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

const EXIT_INVALID_SETTINGS: i32 = 2;
const EXIT_CANNOT_CONNECT: i32 = 9;

/// A password with characters that a URL must escape. Every test password starts with `hunter`.
const PASSWORD: &str = "hunter2:@/";
const URL_ENCODED_PASSWORD: &str = "hunter2%3A%40%2F";

/// Writes a file beside the bundle and returns its path.
fn write_file(plant: &Plant, name: &str, text: &str) -> String {
    let path = plant.folder().with_file_name(name);
    testkit::replace_file(&path, text);
    path.display().to_string()
}

/// Runs `bundle provision --plan` on the example bundle, whose consumers need a peer's name. It
/// connects and compares, but creates nothing.
///
/// Asserts that the errors contain no password or NKey seed (`SUA…`).
fn plan(plant: &Plant, url: &str, flags: &[&str]) -> CommandOutput {
    let command = ["provision", "plant", "--plan", "--value=peer=north", "--server", url];
    let output = bundle(plant, &[&command[..], flags].concat());
    assert!(!output.err.contains("hunter") && !output.err.contains("SUA"), "{}", output.err);
    output
}

/// Only a command that has logged in can see that the stream is missing.
#[track_caller]
fn assert_accepted(output: &CommandOutput) {
    assert!(output.out.starts_with("stream CREW: missing"), "{}", output.err);
}

#[track_caller]
fn assert_rejected(output: &CommandOutput, code: i32, reason: &str) {
    assert_eq!((output.code, output.out.as_str()), (Some(code), ""), "{}", output.err);
    assert!(output.err.contains(reason), "{}", output.err);
}

#[test]
fn accepts_passwords_tokens_and_nkeys() {
    let (plant, key) = (Plant::new(), KeyPair::new_user());
    let password = write_file(&plant, "password", &format!("{PASSWORD}\n"));
    let seed = write_file(&plant, "user.nk", &format!("{}\n", key.seed().unwrap()));
    let stranger = write_file(&plant, "stranger.nk", &KeyPair::new_user().seed().unwrap());

    for version in versions() {
        let users = json!([{"user": "ops", "password": PASSWORD}, {"nkey": key.public_key()}]);
        let nats = Nats::configured(version, &format!("authorization {{ users: {users} }}"));
        let url_with_login =
            |nats: &Nats, login: &str| nats.url().replace("//", &format!("//{login}@"));
        assert_accepted(&plan(
            &plant,
            &url_with_login(&nats, &format!("ops:{URL_ENCODED_PASSWORD}")),
            &[],
        ));
        assert_accepted(&plan(
            &plant,
            &nats.url(),
            &["--user", "ops", "--password-file", &password],
        ));
        assert_accepted(&plan(&plant, &nats.url(), &["--nkey", &seed]));

        // No login, a wrong password and an unknown NKey. The error follows the one warning that
        // the example bundle always has.
        for output in [
            plan(&plant, &nats.url(), &[]),
            plan(&plant, &url_with_login(&nats, "ops:hunter3"), &[]),
            plan(&plant, &nats.url(), &["--nkey", &stranger]),
        ] {
            assert_rejected(&output, EXIT_CANNOT_CONNECT, "authorization violation");
            let port = nats.port();
            assert_eq!(
                output.err,
                format!(
                    "countersign: warning: planner/asyncapi/asyncapi.yaml:52:7: INTERACTION_RETENTION at \
                 /x-nats-contract/interactions/inspect/resultOperation\n  \
                 Requests and results share stream CREW, so later requests can fill it and make accepted operations fail. \
                 Give the results their own stream.\n\
                 countersign: cannot connect to the NATS server: the login to NATS failed (address 127.0.0.1:{port}: \
                 authorization violation). Check the user and password, token, NKey or credentials file\n"
                )
            );
        }

        // A token is a login without a colon.
        let nats = Nats::configured(version, "authorization { token: hunter4 }");
        assert_accepted(&plan(&plant, &url_with_login(&nats, "hunter4"), &[]));
    }
}

#[test]
fn accepts_a_credentials_file() {
    let plant = Plant::new();
    let issuer = Issuer::new();
    let text = issuer.credentials(None);
    // The file as issued, and as editors may leave it: without its last line break, with CR line
    // breaks, with blank lines, and with a byte order mark, CRLF and stray spaces.
    let forms = [
        text.clone(),
        text.trim_end().to_owned(),
        text.replace('\n', "\r"),
        text.replace("\n------END", "\n\n------END"),
        format!("\u{feff}{}", text.replace('\n', " \r\n  ")),
    ];
    let unknown = write_file(&plant, "unknown.creds", &Issuer::new().credentials(None));

    for version in versions() {
        let nats = Nats::configured(version, &issuer.server_config());
        for form in &forms {
            let known = write_file(&plant, "known.creds", form);
            assert_accepted(&plan(&plant, &nats.url(), &["--credentials", &known]));
        }

        let refused = plan(&plant, &nats.url(), &["--credentials", &unknown]);
        assert_rejected(&refused, EXIT_CANNOT_CONNECT, "authorization violation");
    }
}

/// The paths of a self-signed certificate, which is its own CA, and of its key.
struct Identity {
    certificate: String,
    key: String,
}

#[test]
fn verifies_the_server_and_presents_a_client_certificate() {
    let plant = Plant::new();
    let identity = |name: &str| {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        Identity {
            key: write_file(&plant, &format!("{name}.key"), &made.signing_key.serialize_pem()),
            certificate: write_file(&plant, &format!("{name}.pem"), &made.cert.pem()),
        }
    };

    let (server, client) = (identity("server"), identity("client"));
    let trust_server = ["--tls-ca", server.certificate.as_str()];
    let present_client =
        ["--tls-cert", client.certificate.as_str(), "--tls-key", client.key.as_str()];
    let mutual = [&trust_server[..], &present_client[..]].concat();

    for version in versions() {
        let mut tls = json!({"cert_file": server.certificate, "key_file": server.key,
            "ca_file": client.certificate, "verify": true, "handshake_first": false, "timeout": 30});
        let nats = Nats::configured(version, &format!("tls: {tls}"));
        let url = nats.url().replace("nats:", "tls:");
        assert_accepted(&plan(&plant, &url, &mutual));
        assert_rejected(&plan(&plant, &url, &trust_server), EXIT_CANNOT_CONNECT, "cannot connect");

        let plan_trusting =
            |ca: &str| plan(&plant, &url, &[&["--tls-ca", ca][..], &present_client[..]].concat());
        assert_rejected(&plan_trusting(&client.certificate), EXIT_CANNOT_CONNECT, "certificate");

        // The right CA is found although no line break separates it from the one before.
        let [wrong_ca, right_ca] = [&client.certificate, &server.certificate]
            .map(|ca| std::fs::read_to_string(ca).unwrap());
        let joined = write_file(&plant, "joined.pem", &[wrong_ca.trim_end(), &right_ca].concat());
        assert_accepted(&plan_trusting(&joined));

        // This server expects the TLS handshake before it sends its `INFO` line.
        tls["handshake_first"] = true.into();
        assert_accepted(&plan(
            &plant,
            &Nats::configured(version, &format!("tls: {tls}")).url(),
            &[&mutual[..], &["--tls-first"]].concat(),
        ));

        // A CA requires TLS, whatever the URL's scheme.
        let plain = Nats::configured(version, "");
        assert_rejected(
            &plan(&plant, &plain.url(), &trust_server),
            EXIT_CANNOT_CONNECT,
            "cannot connect",
        );
    }
}

#[test]
fn explains_invalid_settings_without_showing_secrets() {
    let (plant, nats) = (Plant::new(), Nats::configured(NEWEST_SERVER, ""));
    let (url, wrong) = (nats.url(), write_file(&plant, "wrong", "hunter2"));
    let with_login = url.replace("//", "//ops:hunter2@");
    let cases: [(&str, &[&str], &str); 6] = [
        (&url, &["--credentials", &wrong], "is not a credentials file"),
        (&url, &["--nkey", &wrong], "has no NKey user seed"),
        (&url, &["--tls-ca", &wrong], "is not a PEM file"),
        (&url, &["--user", "ops", "--password-file", "absent"], "cannot read absent"),
        (&with_login, &["--nkey", &wrong], "several credentials"),
        ("nats://ops:hunter2@127.0.0.1:port", &[], "a server URL is invalid"),
    ];
    for (url, flags, reason) in cases {
        assert_rejected(&plan(&plant, url, flags), EXIT_INVALID_SETTINGS, reason);
    }
}
