//! Tests a profile's Kafka keys: the logins, the topic settings that a profile declares instead of
//! having them verified, and the examples in the manual.

use super::{LoginKind, Problem, Profile, parse};
use std::path::Path;

const HEAD: &str = "environment = \"production\"\ndatabase = \"secret://env/DB\"\n";

/// Parses a production profile with these `[kafka]` and subscription keys; `;` separates lines and
/// `$` is a secret.
fn profile(kafka: &str, subscription: &str) -> Result<Profile, Vec<Problem>> {
    let text = format!(
        "{HEAD}destinations.shop.topic='shop';[kafka];brokers=['k:1'];{kafka};[subscriptions.billing];\
         destination='shop';contracts=['shop.order.placed'];url='https://billing/';secret=$;{subscription}"
    );
    parse(&text.replace(';', "\n").replace('$', "'secret://env/S'"), Path::new("countersign.toml"))
}

#[test]
fn infers_the_login_without_a_mechanism() {
    let with_password = profile("username=$;password=$;ca=$", "").unwrap();
    assert_eq!(with_password.relay_login().kind, LoginKind::ScramSha512);
    assert!(!with_password.relay_login().uses_system_cas());
    let mutual = profile("certificate=$;key=$", "").unwrap().relay_login();
    assert_eq!(mutual.kind, LoginKind::MutualTls);
    assert!(mutual.uses_system_cas() && mutual.secrets().any(|(key, ..)| key == "certificate"));
}

#[test]
fn rejects_incomplete_and_unused_login_keys() {
    let user = "username=$;password=$";
    let oauth = "mechanism='OAUTHBEARER';oauth.client-id=$;oauth.client-secret=$";

    // The keys of `[kafka]`, those of the subscription, and the only key that must be reported.
    for (kafka, subscription, key) in [
        ("", "", "kafka.username"),
        ("ca=$", "", "kafka.username"),
        ("mechanism='GSSAPI'", "", "kafka.mechanism"),
        ("mechanism='PLAIN';username=$", "", "kafka.password"),
        ("certificate=$", "", "kafka.key"),
        ("mechanism='AWS_MSK_IAM'", "", "kafka.aws.region"),
        ("mechanism='AWS_MSK_IAM';aws.region='a/b'", "", "kafka.aws.region"),
        (&format!("{user};key=$"), "", "kafka.certificate"),
        (&format!("{user};oauth.scopes=['a']"), "", "kafka.oauth.scopes"),
        (oauth, "", "kafka.oauth.token-url"),
        (&format!("{oauth};oauth.token-url='HTTP://idp/'"), "", "kafka.oauth.token-url"),
        (
            &format!("{oauth};oauth.token-url='https://idp/';oauth.extensions=['a']"),
            "",
            "kafka.oauth.extensions",
        ),
        (user, "kafka.username=$", "subscriptions.billing.kafka.password"),
        (user, "kafka.username=$;kafka.password='literal'", "subscriptions.billing.kafka.password"),
        (
            user,
            "dead-letter-kafka={username=$,password=$}",
            "subscriptions.billing.dead-letter-topic",
        ),
    ] {
        let problems = profile(kafka, subscription).unwrap_err();
        let keys: Vec<_> = problems.iter().map(|problem| &problem.key).collect();
        assert_eq!(keys, [key], "{kafka} {subscription}");
    }
}

#[test]
fn dead_letters_fall_back_to_the_subscriptions_credentials() {
    let profile = profile("username=$;password=$;ca=$", "kafka={username=$,password=$}").unwrap();
    let login = profile.dead_letter_login(&profile.subscriptions[0]);
    let keys: Vec<_> = login.secrets().map(|(_, key, _)| key).collect();
    assert_eq!(
        keys,
        [
            "kafka.ca",
            "subscriptions.billing.kafka.password",
            "subscriptions.billing.kafka.username"
        ]
    );
}

#[test]
fn declared_settings_take_kafkas_names_quoted_or_not() {
    let declared = "dead-letter-topic='dead';[subscriptions.billing.dead-letter-declared];\
                    'min.insync.replicas'=2;unclean.leader.election.enable=false";
    let profile = profile("certificate=$;key=$", declared).unwrap();
    assert_eq!(
        serde_json::json!(profile.declared_settings()),
        serde_json::json!({"dead": {"min.insync.replicas": "2", "unclean.leader.election.enable": "false"}})
    );
}

#[test]
fn documented_kafka_profiles_are_valid_in_production() {
    for (page, at_least) in [("reference/platforms.md", 7), ("guides/kafka.md", 3)] {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(page);
        let text = std::fs::read_to_string(&file).unwrap();
        let blocks = text.split("```").filter_map(|block| block.strip_prefix("toml\n"));
        let blocks: Vec<_> = blocks.filter(|block| block.starts_with("[kafka]")).collect();
        assert!(blocks.len() >= at_least, "{page}");
        for block in blocks {
            let parsed =
                parse(&format!("{HEAD}{block}[destinations.other]\ntopic = \"other\""), &file);
            assert_eq!(parsed.err(), None, "{block}");
        }
    }
}
