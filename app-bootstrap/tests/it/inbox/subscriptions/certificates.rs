//! `preflight` tries a TLS handshake with a webhook's receiver, and explains what is wrong with a
//! certificate. The `openssl` command writes the certificates and plays the receiver.

use crate::app::TestApp;
use crate::receiver::Receiver;
use std::process::{Command, Stdio};
use std::time::Duration;
use testkit::server::Program;

/// Writes `ca.pem`, `other.pem` and `server.pem`, which all use the key in `key.pem`.
const ISSUE_CERTIFICATES: &str = "
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem
    issue() { openssl req -x509 -key key.pem -addext subjectAltName=IP:127.0.0.1 -subj \"/CN=$1\" -out \"$1.pem\" \"${@:2}\"; }
    issue ca
    issue other
    issue server -CA ca.pem -CAkey key.pem -addext basicConstraints=CA:FALSE";

/// Writes `old.pem` as X.509 version 1, which OpenSSL 3.2 and later do only on request.
const ISSUE_VERSION_1: &str = "
    old() { openssl req -x509 -config /dev/null -key key.pem -subj /CN=old -out old.pem \"$@\"; }
    old -x509v1 || old";

/// Runs `ISSUE_CERTIFICATES` and `setup_script`, and starts `openssl s_server` with
/// `server_options`. `files` has the subscription's TLS settings, each with the file that it refers
/// to. Returns whether `preflight` passes, and its output.
async fn preflight(
    setup_script: &str,
    server_options: &str,
    files: &[(&str, &str)],
) -> (bool, String) {
    let (app, [port]) = (TestApp::ready().await, testkit::ports::reserve());
    let made = Command::new("bash")
        .args(["-ec", &format!("{ISSUE_CERTIFICATES}\n{setup_script}")])
        .current_dir(app.path())
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");

    let arguments = format!("s_server -www -accept 127.0.0.1:{port} -key key.pem {server_options}");
    let mut openssl = Command::new("openssl");
    openssl.args(arguments.split(' ')).current_dir(app.path()).stdout(Stdio::null());

    let _server = Program::listening(&mut openssl, port);
    let setting = |(key, file): &(&str, &str)| {
        format!("{key} = 'secret://file{}/{file}'\n", app.path().display())
    };

    // This receiver only writes the subscription, whose URL is then replaced.
    let unused = Receiver::start(Duration::ZERO);
    unused.subscribe(&app, "billing", &String::from_iter(files.iter().map(setting)));
    app.edit(&format!("http://{}", unused.address), &format!("https://127.0.0.1:{port}"));
    let output = app.output(&["preflight"]);
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_every_ca_of_a_concatenated_file_and_names_a_damaged_one() {
    // Join three certificates without line breaks. The second has lost its third line.
    let join = r#"printf %s "$(cat other.pem)" "$(sed 3d other.pem)" "$(cat ca.pem)" > all.pem"#;
    let (passed, printed) = preflight(join, "-cert server.pem", &[("ca", "all.pem")]).await;
    assert!(
        passed && printed.contains("TLS settings are usable") && printed.contains("PEM block 2"),
        "{printed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn explains_a_server_certificate_that_is_a_ca() {
    let (passed, printed) = preflight("", "-cert ca.pem", &[("ca", "ca.pem")]).await;
    let advice = "the server's certificate is a CA certificate; reissue it as version 3 with basicConstraints=CA:FALSE";
    assert!(!passed && printed.contains(advice), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn explains_a_client_certificate_of_version_1() {
    let files = [("ca", "ca.pem"), ("certificate", "old.pem"), ("key", "key.pem")];
    let (passed, printed) = preflight(ISSUE_VERSION_1, "-cert server.pem", &files).await;
    let advice = "the client certificate is not X.509 version 3; reissue it as version 3";
    assert!(!passed && printed.contains(advice), "{printed}");
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_if_the_server_asks_for_a_certificate_and_completes_the_handshake_without_one() {
    let (passed, printed) = preflight("", "-cert server.pem -verify 1", &[("ca", "ca.pem")]).await;
    assert!(
        passed
            && printed.contains("? subscription billing")
            && printed.contains("asked for a client certificate"),
        "{printed}"
    );
}
