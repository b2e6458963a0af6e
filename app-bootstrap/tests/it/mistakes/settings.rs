//! The error for a wrong profile setting or an unusable secret says how to correct it. In the shell
//! lines, `cs` is the binary. No command connects to a server.

use crate::limits::{assert_fails, project};
use std::fs;

#[test]
fn a_wrong_setting_names_its_unit_or_its_key() {
    let project = project();
    let file = project.path().join("countersign.toml");
    let profile = fs::read_to_string(&file).unwrap();

    for (line, expected) in [
        ("consumer-memory = 512", "kafka.consumer-memory: must be a number of bytes"),
        ("consumer-memory = \"512MB\"", "must be a number of bytes"),
        ("bootstrap.servers = \"a:1\"", "did you mean kafka.brokers?"),
        ("\"bootstrap.servers\" = \"a:1\"", "did you mean kafka.brokers?"),
        ("bootstrap_servers = \"a:1\"", "did you mean kafka.brokers?"),
        ("ssl.ca.location = \"ca.pem\"", "did you mean kafka.ca?"),
        ("[destinations.shop.events]\ntopic = \"a\"", "a destination's name has no dots"),
        ("request-ids = \"strict\"", "`request-ids` belongs at the top of the profile"),
        (
            "[subscriptions.a]\ntenants = \"required\"",
            "`tenants` belongs at the top of the profile",
        ),
        ("poll-interval = \"1s\"", "`poll-interval` belongs in [relay]"),
        (
            "[subscriptions.a]\ncontracts = [\"a.b\", \"order.reminder_due\"]",
            "\"order.reminder_due\" is not one",
        ),
        (
            "[subscriptions.a]\ncontracts = [\"order.*\"]",
            "letters, digits and hyphens, and no wildcards",
        ),
        ("[subscriptions.a]\ntypes = [\"a=b.c\", \"d e\"]", "entry 2 is not one"),
        ("linger.ms = 5", "unknown key; see docs/reference/configuration.md"),
    ] {
        fs::write(&file, profile.replace("[kafka]", &format!("[kafka]\n{line}"))).unwrap();
        assert_fails(project.path(), "cs config check", expected);
    }
}

#[test]
fn an_unusable_secret_names_its_cause() {
    const URL: &str = "postgres://127.0.0.1:1/none";
    let project = project();
    assert_fails(project.path(), "cs status --database 'secret://env/$URL'", "without `$`");

    fs::write(project.path().join(".env"), format!("SHOP_URL={URL}")).unwrap();
    assert_fails(
        project.path(),
        "cs status --database secret://env/SHOP_URL",
        "does not read .env",
    );

    let utf16: Vec<u8> = URL.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (content, expected) in [
        (utf16, "/url: line 1 has a NUL byte, as binary data and UTF-16 without a byte order"),
        (b"postgres://a:caf\xE9@127.0.0.1:1/none".into(), "not valid UTF-8; save the file as"),
        // The start of a DER certificate.
        (vec![0x30, 0x82, 0x01, 0x0A], "openssl x509 -inform der"),
        (format!("\"{URL}\"").into(), "the URL is in quotes"),
        (format!("'{URL}'").into(), "the URL is in quotes"),
        (format!("DATABASE_URL={URL}").into(), "must start with postgres://"),
        ("host=127.0.0.1 port=1".into(), "must start with postgres://"),
        ("sqlite:///db.sqlite3".into(), "must start with postgres://"),
        ("${DATABASE_URL}".into(), "variables are not expanded"),
        ("postgres://localhost:a#b@127.0.0.1:1/none".into(), "write it as %23"),
        ("postgres://localhost:1#b@127.0.0.1:1/none".into(), "write it as %23"),
    ] {
        fs::write(project.path().join("url"), content).unwrap();
        assert_fails(project.path(), "cs status --database \"secret://file$PWD/url\"", expected);
    }
}
