//! If the security settings in the profile (`countersign.toml`) do not match a real broker's
//! listener, `preflight` reports the address, the step of the connection that failed, and a hint.

use crate::deployment::Deployment;
use crate::services::BROKER;

/// The security settings in the profile.
#[derive(Debug, Clone, Copy)]
enum Client {
    Plaintext,
    TlsAndCertificate,
    TlsAndPassword,
}

const LOGIN: &str = "the login to Kafka failed";
const PROTOCOL: &str = "the protocol exchange with Kafka failed";
const TLS: &str = "the TLS handshake with Kafka failed";

#[test]
fn preflight_tells_each_mismatch_with_a_listener_apart() {
    let deployment = &Deployment::new("listeners");
    let plaintext = BROKER.admin.port();
    struct Case<'a> {
        /// Selects the listener: plaintext, SASL without TLS, TLS alone, SASL over TLS
        /// (`sasl_port`) or mutual TLS.
        port: u16,
        client: Client,
        /// The step of the connection that fails.
        step: &'a str,
        /// Text that must follow the address in the report.
        hint: &'a str,
    }

    let cases = [
        Case { port: plaintext, client: Client::TlsAndCertificate, step: TLS, hint: "TLS" },
        Case { port: plaintext, client: Client::TlsAndPassword, step: TLS, hint: "TLS" },
        Case {
            port: BROKER.sasl_plaintext_port,
            client: Client::Plaintext,
            step: LOGIN,
            hint: "may require a login",
        },
        Case {
            port: BROKER.sasl_plaintext_port,
            client: Client::TlsAndPassword,
            step: TLS,
            hint: "TLS",
        },
        Case {
            port: BROKER.tls_port,
            client: Client::Plaintext,
            step: PROTOCOL,
            hint: "turns TLS on",
        },
        Case { port: BROKER.tls_port, client: Client::TlsAndPassword, step: LOGIN, hint: "login" },
        Case {
            port: BROKER.sasl_port,
            client: Client::Plaintext,
            step: PROTOCOL,
            hint: "turns TLS on",
        },
        Case {
            port: BROKER.sasl_port,
            client: Client::TlsAndCertificate,
            step: LOGIN,
            hint: "may require a login",
        },
        Case {
            port: BROKER.mutual_tls_port,
            client: Client::Plaintext,
            step: PROTOCOL,
            hint: "turns TLS on",
        },
        Case {
            port: BROKER.mutual_tls_port,
            client: Client::TlsAndPassword,
            step: TLS,
            hint: "certificate",
        },
    ];

    let with_certificate = deployment.mutual_tls(&BROKER.ca);

    // Write one profile per case. Each is a development profile, because production would reject
    // those without TLS or a login before it connects.
    for (number, Case { port, client, .. }) in cases.iter().enumerate() {
        let kafka = match client {
            Client::Plaintext => format!("brokers = ['localhost:{port}']\n"),
            Client::TlsAndCertificate => with_certificate
                .replace(&format!(":{}", BROKER.mutual_tls_port), &format!(":{port}")),
            Client::TlsAndPassword => deployment.listener(*port) + &deployment.user("scram512"),
        };
        deployment.configure(&format!("{kafka}timeout = '8s'\n"), "");
        deployment.edit_profile("'production'", "'development'");
        std::fs::copy(
            deployment.path("countersign.toml"),
            deployment.path(&format!("{number}.toml")),
        )
        .unwrap();
    }

    // A failing check can take the whole timeout, so the cases run concurrently.
    std::thread::scope(|scope| {
        for (number, Case { port, client, step, hint }) in cases.iter().enumerate() {
            scope.spawn(move || {
                let (_, text) = deployment.output(&format!("--profile {number}.toml preflight"));
                // Join wrapped lines.
                let text = Vec::from_iter(text.split_whitespace()).join(" ");
                let diagnosis = format!("{step} (address localhost:{port}: ");
                let (_, rest) = text
                    .split_once(&diagnosis)
                    .unwrap_or_else(|| panic!("case {number}, {client:?}: {text}"));
                assert!(rest.contains(hint), "case {number}, {client:?}: {text}");
            });
        }
    });
}
