//! Tests of parsing, validating and printing a profile.

use super::{Environment, Problem, Profile, parse, reference};
use std::path::Path;
use std::time::Duration;

/// The whole profile of a production service.
const PRODUCTION_PROFILE: &str = r#"
environment = "production"
database = "secret://file/etc/orders/postgres.url"
contracts = "messaging/contracts"

[kafka]
brokers = ["kafka-1:9093"]
username = "secret://file/etc/orders/kafka.user"
password = "secret://file/etc/orders/kafka.password"
ca = "secret://file/etc/orders/ca.pem"

[destinations.shop-events]
topic = "shop.events"
"#;

fn read(text: &str) -> Result<Profile, Vec<Problem>> {
    parse(text, Path::new("/etc/orders/countersign.toml"))
}

/// The errors in a profile that must be invalid.
fn rejections(text: &str) -> Vec<Problem> {
    read(text).expect_err(text)
}

#[test]
fn a_dozen_lines_are_a_profile() {
    let profile = read(PRODUCTION_PROFILE).unwrap();
    assert_eq!(profile.environment, Environment::Production);
    assert!(profile.active);
    assert_eq!(profile.contracts, Path::new("/etc/orders/messaging/contracts"));

    // The profile sets none of these, so they are defaults. The backlog's size is unlimited.
    assert_eq!(profile.destinations[0].minimum_in_sync_replicas, 2);
    assert_eq!(profile.relay.lease, Duration::from_secs(5));
    assert_eq!(profile.backlog.store_bytes, u64::MAX);

    let development = PRODUCTION_PROFILE.replace("production", "development");
    assert_eq!(read(&development).unwrap().destinations[0].minimum_in_sync_replicas, 1);
}

#[test]
fn every_value_is_shown_with_its_origin_and_secrets_by_their_place() {
    let profile = read(PRODUCTION_PROFILE).unwrap();
    let text = profile.as_text();
    let lines: Vec<_> =
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for line in [
        "environment = \"production\" # /etc/orders/countersign.toml:2",
        "database = \"secret://file/etc/orders/postgres.url\" # /etc/orders/countersign.toml:3",
        "relay.lease = \"5s\" # default",
        "# backlog.maximum-bytes is not set # default",
    ] {
        assert!(lines.iter().any(|shown| shown == line), "{line}\n{text}");
    }

    // The printed profile parses to the same values.
    let values = |profile: &Profile| {
        profile.settings.iter().map(|setting| setting.value.clone()).collect::<Vec<_>>()
    };
    assert_eq!(values(&read(&text).unwrap()), values(&profile));

    // No output shows a password that is written in the profile itself.
    let literal = "environment = \"development\"\ndatabase = \"postgres://u:hunter2@db/x\"\nkafka.brokers = [\"a:1\"]\ndestinations.a.topic = \"a\"";
    let profile = read(literal).unwrap();
    let shown = format!("{}{}{profile:?}", profile.as_text(), profile.as_json());
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[test]
fn reports_all_errors_at_once_with_line_key_and_limit() {
    let text = r#"environment = "production"
database = "postgres://u:hunter2@db/x"
relay.lease = "5"
relay.batch-sizes = 10
[kafka]
brokers = ["kafka-1"]
username = "secret://env/KAFKA_USER"
acks = 0
[destinations.Shop]
topic = "shop events"
[destinations.b]
[retention]
period = 30
"#;
    let rejections = rejections(text);

    for (line, key, what) in [
        (Some(2), "database", "literal secrets are not allowed"),
        (Some(3), "relay.lease", "must be a duration from \"1s\" to \"10m\""),
        (Some(4), "relay.batch-sizes", "did you mean relay.batch-size?"),
        (Some(6), "kafka.brokers", "\"host:port\""),
        (None, "kafka.password", "missing; the SCRAM-SHA-512 login"),
        (Some(8), "kafka.acks", "unknown key"),
        (Some(10), "destinations.Shop.topic", "whitespace"),
        (None, "destinations.b.topic", "missing"),
        (Some(13), "retention.period", "must be a duration"),
    ] {
        let found = rejections
            .iter()
            .any(|found| found.line == line && found.key == key && found.what.contains(what));
        assert!(found, "{line:?} {key} {what}\n{rejections:#?}");
    }

    assert_eq!(rejections.len(), 9, "{rejections:#?}");
    assert!(!format!("{rejections:?}").contains("hunter2"));
}

#[test]
fn every_default_is_a_valid_value_of_its_key() {
    for key in super::KEYS {
        let defaults = match key.default {
            super::Default::Is(text) => vec![text],
            super::Default::By { production, development } => vec![production, development],
            super::Default::Required | super::Default::Nothing => Vec::new(),
        };
        for text in defaults {
            assert!(key.kind.accept(text).is_ok(), "{}", key.name);
        }
    }
}

#[test]
fn reads_and_shows_the_relay_and_retention_keys() {
    let keys = "[relay]\nbatch-size = 7\npoll-interval = \"9ms\"\n[retention]\nperiod = \"2h\"";
    let profile = read(&format!("{PRODUCTION_PROFILE}{keys}")).unwrap();
    assert_eq!(profile.relay.batch_size, 7);
    assert_eq!(profile.relay.poll_interval, Duration::from_millis(9));
    assert_eq!(profile.keep, Duration::from_hours(2));
    assert!(profile.as_text().contains("\nrelay.batch-size = 7 "));

    // `PRODUCTION_PROFILE` has 13 lines, and `[relay]` is the 14th.
    let shown = serde_json::json!(
        {"key": "relay.batch-size", "name": "relay.batch-size", "value": "7", "line": 15}
    );
    assert!(profile.as_json()["settings"].as_array().unwrap().contains(&shown));
}

#[test]
fn points_out_a_non_breaking_space() {
    let rejections = rejections(&PRODUCTION_PROFILE.replace("topic =", "topic\u{a0}="));
    assert!(
        rejections.iter().any(|found| found.what.contains("non-breaking space")),
        "{rejections:#?}"
    );
}

#[test]
fn reports_the_line_of_invalid_utf8() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), b"environment = \"development\"\n# caf\xE9\n").unwrap();
    let error = super::load(file.path()).unwrap_err().to_string();
    assert!(error.contains(": line 2 is not valid UTF-8; save the file as UTF-8"), "{error}");
}

#[test]
fn accepts_a_byte_order_mark_and_crlf() {
    let windows = format!("\u{feff}{}", PRODUCTION_PROFILE.replace('\n', "\r\n"));
    assert_eq!(read(&windows).unwrap().as_text(), read(PRODUCTION_PROFILE).unwrap().as_text());
}

#[test]
fn a_blank_file_a_broken_one_and_a_shared_topic_are_refused() {
    let keys = |text: &str| rejections(text).into_iter().map(|found| found.key).collect::<Vec<_>>();
    assert_eq!(keys(""), ["environment", "database", "kafka.brokers", "destinations"]);

    // Line 1 lacks quotes and line 5 repeats a key. Those are TOML errors, which name no key.
    // Line 2 has a number in place of a table.
    let broken = rejections(
        "environment = production\nkafka = 3\n[destinations.a]\ntopic = \"a\"\ntopic = \"b\"",
    );
    assert!(
        broken.iter().any(|found| found.line == Some(1) && found.key.is_empty()),
        "{broken:#?}"
    );
    assert!(
        broken.iter().any(|found| found.line == Some(5) && found.key.is_empty()),
        "{broken:#?}"
    );
    assert!(
        broken.iter().any(|found| found.line == Some(2) && found.key == "kafka"),
        "{broken:#?}"
    );

    let shared = format!("{PRODUCTION_PROFILE}[destinations.other]\ntopic = \"shop.events\"");
    assert_eq!(keys(&shared), ["destinations.shop-events.topic"]);
}

#[test]
fn operators_have_roles_and_need_a_token() {
    let operators = r#"
[operators]
listen = "127.0.0.1:8085"
issuer = "https://login.example.com/"
keys = "keys.json"
[operators.roles.on-call]
permissions = ["outbox:read", "outbox:disposition"]
destinations = ["shop-events"]
[operators.roles.auditor]
permissions = ["outbox:audit"]
"#;
    let profile = read(&format!("{PRODUCTION_PROFILE}{operators}")).unwrap();
    let issuer = profile.operators.unwrap().issuer.unwrap();
    assert_eq!(issuer.audience, "countersign");
    assert_eq!(issuer.roles["on-call"].permissions.len(), 2);
    assert!(
        matches!(issuer.keys, inbound_operator_http::KeySource::File(path) if path == Path::new("/etc/orders/keys.json"))
    );
    assert!(read(PRODUCTION_PROFILE).unwrap().operators.is_none());

    let rejections = rejections(&format!(
        "{PRODUCTION_PROFILE}[operators]\nlisten = \"0.0.0.0:80\"\n[operators.roles.a]\npermissions = [\"outbox:write\"]\n\
         destinations = [\"mail\"]\ntenants = [\"system\"]\n[operators.roles.b]\ntenants = []"
    ));

    for (key, what) in [
        ("operators.listen", "loopback"),
        ("operators.issuer", "requires a token issuer"),
        ("operators.roles.a.permissions", "\"outbox:read\""),
        ("operators.roles.a.destinations", "the profile's destinations"),
        ("operators.roles.a.tenants", "reserved"),
        ("operators.roles.b.permissions", "missing"),
        ("operators.roles.b.tenants", "list of names"),
    ] {
        let found = rejections.iter().any(|found| found.key == key && found.what.contains(what));
        assert!(found, "{key} {what}\n{rejections:#?}");
    }
    assert_eq!(rejections.len(), 7, "{rejections:#?}");
}

#[test]
fn single_sign_on_needs_an_issuer_a_client_and_an_https_callback() {
    let profile = format!(
        "{PRODUCTION_PROFILE}[operators]\nlisten = '127.0.0.1:1'\nissuer = 'https://id.test'\nkeys = 'keys.json'\n\
         token-header = 'X-Token'\nsso.client-id = 'console'\nsso.redirect-url = 'https://ops.test/console/callback'\n"
    );
    assert!(read(&profile).unwrap().authenticator().is_some());

    // Each replacement makes one key of `[operators]` invalid or missing.
    for (from, to, key) in [
        ("https://id.test", "id.test", "issuer"),
        ("https://ops.test", "http://localhost", "sso.redirect-url"),
        ("/console/callback", "/console", "sso.redirect-url"),
        ("/console/callback", "/console/callback?a", "sso.redirect-url"),
        ("sso.client-id = 'console'", "", "sso.client-id"),
        ("token-header = 'X-Token'", "sso.client-secret = 'literal'", "sso.client-secret"),
        ("X-Token", "X-Token:", "token-header"),
    ] {
        let found = rejections(&profile.replace(from, to));
        assert_eq!(found.len(), 1, "{found:?}");
        assert_eq!(found[0].key, format!("operators.{key}"));
    }
}

#[test]
fn the_configuration_reference_is_up_to_date() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/configuration.md");
    let text = std::fs::read_to_string(&page).unwrap();
    let (before, _) = text.split_once("| Key |").expect("the page has the table");
    let now = format!("{before}{}", reference());
    if std::env::var_os("COUNTERSIGN_UPDATE").is_some() {
        return std::fs::write(&page, &now).unwrap();
    }
    assert!(
        text == now,
        "docs/reference/configuration.md is out of date; regenerate it with COUNTERSIGN_UPDATE=1 cargo test -p app-bootstrap --lib"
    );
}

/// `kafka.evidence` names a signed file, which cannot be verified without public keys.
#[test]
fn evidence_needs_trusted_keys() {
    let named = PRODUCTION_PROFILE.replace("[kafka]", "[kafka]\nevidence = \"kafka.json\"");
    let alone = rejections(&named);
    assert_eq!(alone.len(), 1, "{alone:?}");
    assert_eq!(alone[0].key, "kafka.evidence-keys");
    let whole = named.replace("[kafka]", "[kafka]\nevidence-keys = [\"MCowBQYDK2VwAyEA\"]");
    let evidence = read(&whole).unwrap().kafka.evidence.unwrap();
    assert_eq!(evidence.file, Path::new("/etc/orders/kafka.json"));
}

#[test]
fn a_subscription_needs_a_destination_and_contracts() {
    let subscription = r#"
[subscriptions.billing]
destination = "shop-events"
contracts = ["shop.order.placed"]
url = "https://billing.internal/events"
secret = "secret://env/BILLING"
"#;
    let profile = read(&format!("{PRODUCTION_PROFILE}{subscription}")).unwrap();
    let billing = &profile.subscriptions[0];
    assert_eq!((billing.consumer.as_str(), billing.topic.as_str()), ("billing", "shop.events"));
    assert_eq!(billing.contracts, ["shop.order.placed"]);

    let bad = subscription
        .replace("shop-events", "stock-events")
        .replace("shop.order.placed", "Order Placed")
        .replace("https:", "http:");
    let keys: Vec<_> = rejections(&format!("{PRODUCTION_PROFILE}{bad}"))
        .into_iter()
        .map(|rejection| rejection.key)
        .collect();

    for key in ["destination", "contracts", "url"] {
        let key = format!("subscriptions.billing.{key}");
        assert!(keys.contains(&key), "{key}: {keys:?}");
    }
}

#[test]
fn plain_http_in_production_is_allowed_for_one_url_only() {
    let subscription = |name: &str, more: &str| {
        format!(
            "[subscriptions.{name}]\ndestination = 'shop-events'\ncontracts = ['shop.order.placed']\n\
             url = 'http://127.0.0.1:8080'\nsecret = 'secret://env/BILLING'\n{more}\n"
        )
    };
    let meshed = format!("{PRODUCTION_PROFILE}{}", subscription("billing", "allow-http = true"));
    read(&meshed).unwrap();

    // `allow-http` covers only `billing`'s URL. Each addition is rejected at its own key.
    for (more, key) in [
        (&*subscription("other", ""), "subscriptions.other.url"),
        ("[registry]\nurl = 'http://127.0.0.1:8081'", "registry.url"),
        ("ca = 'secret://env/CA'", "subscriptions.billing.ca"),
        ("group-prefix = 'team/a'", "subscriptions.billing.group-prefix"),
    ] {
        let problems = rejections(&format!("{meshed}{more}"));
        assert_eq!(Vec::from_iter(problems.iter().map(|one| &one.key)), [key]);
    }
}

#[test]
fn production_verifies_the_database_unless_a_key_says_otherwise() {
    use outbound_persistence_postgres::TlsPolicy;
    let unverified = "[postgres]\nserver-certificate = \"unverified\"";

    for (keys, policy) in [("", TlsPolicy::Verified), (unverified, TlsPolicy::Encrypted)] {
        assert_eq!(
            read(&format!("{PRODUCTION_PROFILE}{keys}")).unwrap().postgres.tls_policy,
            policy
        );
    }
}
