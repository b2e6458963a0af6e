//! `bundle provision` must connect to NATS with every kind of credentials and with TLS, and explain
//! a failure without printing a secret. It exits with 9 if it cannot connect, and with 2 for
//! invalid settings.

use crate::issuer::Issuer;
use crate::plant::Plant;
use crate::server::{Nats, VERSIONS, versions};
use crate::{CommandOutput, bundle};
use nkeys::KeyPair;
use serde_json::json;

const PASSWORD: &str = "hunter2:@/";
const ENCODED: &str = "hunter2%3A%40%2F";

/// Writes a file beside the bundle and returns its path.
fn file(plant: &Plant, name: &str, text: &str) -> String {
    let path = plant.folder().with_file_name(name);
    testkit::replace_file(&path, text);
    path.display().to_string()
}

/// Runs `bundle provision --plan`, and asserts that its errors contain no password or NKey seed
/// (`SUA…`).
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
    let password = file(&plant, "password", &format!("{PASSWORD}\n"));
    let seed = file(&plant, "user.nk", &format!("{}\n", key.seed().unwrap()));
    let stranger = file(&plant, "stranger.nk", &KeyPair::new_user().seed().unwrap());

    for version in versions() {
        let users = json!([{"user": "ops", "password": PASSWORD}, {"nkey": key.public_key()}]);
        let nats = Nats::configured(version, &format!("authorization {{ users: {users} }}"));
        let with = |nats: &Nats, login: &str| nats.url().replace("//", &format!("//{login}@"));
        assert_accepted(&plan(&plant, &with(&nats, &format!("ops:{ENCODED}")), &[]));
        assert_accepted(&plan(
            &plant,
            &nats.url(),
            &["--user", "ops", "--password-file", &password],
        ));
        assert_accepted(&plan(&plant, &nats.url(), &["--nkey", &seed]));

        for output in [
            plan(&plant, &nats.url(), &[]),
            plan(&plant, &with(&nats, "ops:hunter3"), &[]),
            plan(&plant, &nats.url(), &["--nkey", &stranger]),
        ] {
            assert_rejected(&output, 9, "authorization violation");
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

        let nats = Nats::configured(version, "authorization { token: hunter4 }");
        assert_accepted(&plan(&plant, &with(&nats, "hunter4"), &[]));
    }
}

#[test]
fn accepts_a_credentials_file() {
    let plant = Plant::new();
    let issuer = Issuer::new();
    let text = issuer.credentials(None);
    let forms = [
        text.clone(),
        text.trim_end().to_owned(),
        text.replace('\n', "\r"),
        text.replace("\n------END", "\n\n------END"),
        format!("\u{feff}{}", text.replace('\n', " \r\n  ")),
    ];
    let unknown = file(&plant, "unknown.creds", &Issuer::new().credentials(None));

    for version in versions() {
        let nats = Nats::configured(version, &issuer.server_config());
        for form in &forms {
            let known = file(&plant, "known.creds", form);
            assert_accepted(&plan(&plant, &nats.url(), &["--credentials", &known]));
        }

        let refused = plan(&plant, &nats.url(), &["--credentials", &unknown]);
        assert_rejected(&refused, 9, "authorization violation");
    }
}

#[test]
fn verifies_the_server_and_presents_a_client_certificate() {
    let plant = Plant::new();
    let certificate = |name: &str| {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = file(&plant, &format!("{name}.key"), &made.signing_key.serialize_pem());
        (file(&plant, &format!("{name}.pem"), &made.cert.pem()), key)
    };

    let (server, client) = (certificate("server"), certificate("client"));
    let mutual = ["--tls-ca", &server.0, "--tls-cert", &client.0, "--tls-key", &client.1];
    for version in versions() {
        let start = |first: bool| {
            let tls = json!({"cert_file": server.0, "key_file": server.1, "ca_file": client.0, "verify": true,
                "handshake_first": first, "timeout": 30});
            Nats::configured(version, &format!("tls: {tls}"))
        };
        let nats = start(false);
        let url = nats.url().replace("nats:", "tls:");
        assert_accepted(&plan(&plant, &url, &mutual));
        assert_rejected(&plan(&plant, &url, &mutual[..2]), 9, "cannot connect");

        let other_ca = [&["--tls-ca", &client.0], &mutual[2..]].concat();
        assert_rejected(&plan(&plant, &url, &other_ca), 9, "certificate");
        let [old, new] = [&client.0, &server.0].map(|ca| std::fs::read_to_string(ca).unwrap());
        let joined = file(&plant, "joined.pem", &[old.trim_end(), &new].concat());
        assert_accepted(&plan(&plant, &url, &[&["--tls-ca", &joined], &mutual[2..]].concat()));
        assert_accepted(&plan(
            &plant,
            &start(true).url(),
            &[&mutual[..], &["--tls-first"]].concat(),
        ));

        // A CA requires TLS, whatever the URL's scheme.
        let plain = Nats::configured(version, "");
        assert_rejected(&plan(&plant, &plain.url(), &mutual[..2]), 9, "cannot connect");
    }
}

#[test]
fn explains_invalid_settings_without_showing_secrets() {
    let (plant, nats) = (Plant::new(), Nats::configured(VERSIONS[1], ""));
    let (url, wrong) = (nats.url(), file(&plant, "wrong", "hunter2"));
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
        assert_rejected(&plan(&plant, url, flags), 2, reason);
    }
}
