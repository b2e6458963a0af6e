//! Decides whether this build may run a profile (a configuration file) in production.
//!
//! A *card* describes one capability, such as a kind of Kafka login, and names the tests that it
//! requires. The profile's features select cards, and a *tuple*: a combination of cards that is
//! tested together. The *evidence* lists the versions that CI tests.
//!
//! Invariant: a profile selects exactly one listed tuple. Production runs only release-eligible
//! cards, and that status is never declared but derived from the evidence for this build's
//! versions. The only bypass is the feature `qualification`, which no deployable build has, and
//! under which a process never reports itself production-ready.

pub(crate) use crate::release::card_files::{Card, Maturity, QUALIFICATION, scenarios};

use crate::config::{Environment, LoginKind, Profile};
use crate::release::card_files::{listed, written};
use crate::release::evidence::{Evidence, NoEvidence};
use application_core::BrokerKind;
use outbound_messaging_kafka::Compression;
use serde::Serialize;
use std::collections::BTreeSet;

/// The cards that every subscription uses.
const INBOX_CARDS: [&str; 2] = ["messaging-inbox-consume.v1", "postgresql-inbox.v1"];

impl Card {
    /// The pages in `runbooks/` that cover this capability's failures.
    pub(crate) fn runbook_ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.more.get("runbookIds").and_then(|ids| ids.as_array());
        ids.into_iter().flatten().filter_map(|id| id.as_str())
    }

    /// Makes an implemented card release-eligible if the evidence covers it.
    fn promote(&mut self, evidence: &Evidence) {
        if self.maturity == Maturity::ImplementedCandidate
            && !self.required_scenarios.is_empty()
            && evidence.covers(&self.card_id)
        {
            self.maturity = Maturity::ReleaseEligible;
            self.evidence_fingerprint.clone_from(&evidence.fingerprint);
        }
    }
}

/// Cards that were qualified together.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Tuple {
    /// Its name.
    pub tuple_id: String,
    /// Its cards.
    pub cards: Vec<Card>,
    /// The tests that exercise the cards together.
    pub interaction_scenarios: Vec<String>,
}

/// A production profile selects cards that are not qualified in this build.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this build is not qualified for production ({tuple} is not promoted): {why}. Build a released commit with \
     `--locked`, or qualify these versions with `cargo xtask evidence` and rebuild"
)]
pub(crate) struct NotPromoted {
    tuple: String,
    why: String,
}

impl Tuple {
    /// The tuple that a profile selects.
    pub(crate) fn of(profile: &Profile) -> Self {
        let selected = match profile.broker() {
            BrokerKind::JetStream => BTreeSet::from(["nats-jetstream-acknowledged.v1"]),
            BrokerKind::PostgreSql => Self::log_cards(profile),
            _ => Self::kafka_cards(profile),
        };
        Self::find(profile.environment.as_str(), &selected)
            .expect("the table has a tuple for every accepted profile")
    }

    fn log_cards(profile: &Profile) -> BTreeSet<&'static str> {
        let mut selected = BTreeSet::from(["postgresql-event-log.v1"]);
        if !profile.subscriptions.is_empty() {
            selected.extend(INBOX_CARDS);
        }
        selected
    }

    fn kafka_cards(profile: &Profile) -> BTreeSet<&'static str> {
        let compression = match profile.compression {
            Compression::None => "kafka-compression-none.v1",
            _ => "kafka-compression-batch.v1",
        };

        // Subscriptions and dead letters may have their own credentials, but use the relay's kind
        // of login.
        let mut selected = BTreeSet::from([login_card(profile.relay_login().kind), compression]);
        if !profile.declared_settings().is_empty() {
            selected.insert("external-topic-declared.v1");
        }

        let mut destinations = profile.destinations.iter();
        if destinations.any(|destination| profile.allows_compaction(destination.id.as_str())) {
            selected.insert("external-topic-compacted.v1");
        }

        let mut formats = profile
            .destinations
            .iter()
            .map(|destination| profile.destination_format(destination.id.as_str()).format);
        if profile.registry.is_some() || formats.any(|format| format.schema_type().is_some()) {
            selected.insert("schema-registry-pinned.v1");
        }

        if profile.cdc.connect_endpoint().is_some() {
            selected.insert("postgresql-debezium-cdc.v1");
        }

        for subscription in &profile.subscriptions {
            selected.extend(INBOX_CARDS);
            selected.insert("kafka-rdkafka-consumer.v1");
            if subscription.dead_letter_topic.is_some() {
                selected.insert("kafka-dead-letter-acknowledged.v1");
            }
        }
        selected
    }

    /// The environment's first tuple that offers all the selected cards, without the ones that are
    /// not selected.
    fn find(environment: &str, selected: &BTreeSet<&str>) -> Option<Self> {
        let tuple = listed().into_iter().find(|tuple| {
            tuple.environment == environment
                && selected.iter().all(|id| tuple.selectable_cards.contains(*id))
        })?;
        let used = |card: &Card| {
            tuple.cards.contains(&card.card_id) || selected.contains(card.card_id.as_str())
        };

        Some(Self {
            cards: cards().into_iter().filter(used).collect(),
            tuple_id: tuple.tuple_id,
            interaction_scenarios: tuple.interaction_scenarios,
        })
    }

    /// Whether the profile may run.
    ///
    /// # Errors
    /// [`NotPromoted`], with the unqualified cards or the reason why there is no evidence.
    pub(crate) fn admit(&self, environment: Environment) -> Result<(), NotPromoted> {
        match environment {
            Environment::Production if !QUALIFICATION => {
                self.require_release_eligible(Evidence::of_this_build().as_ref())
            }
            _ => Ok(()),
        }
    }

    /// Fails unless there is evidence, and every card of the tuple is release-eligible.
    fn require_release_eligible(
        &self,
        evidence: Result<&Evidence, &NoEvidence>,
    ) -> Result<(), NotPromoted> {
        let reject = |why| {
            let tuple = self.tuple_id.clone();
            Err(NotPromoted { tuple, why })
        };
        if let Err(reason) = evidence {
            return reject(reason.to_string());
        }

        let unqualified: Vec<_> = self
            .cards
            .iter()
            .filter(|card| card.maturity != Maturity::ReleaseEligible)
            .map(|card| card.card_id.as_str())
            .collect();
        match unqualified.as_slice() {
            [] => Ok(()),
            unqualified => reject(format!("NOT_SHOWN: {}", unqualified.join(", "))),
        }
    }
}

fn login_card(kind: LoginKind) -> &'static str {
    match kind {
        LoginKind::Plaintext => "local-plaintext.v1",
        LoginKind::ScramSha512 => "kafka-sasl-ssl-scram-sha-512.v1",
        LoginKind::Plain => "kafka-sasl-ssl-plain.v1",
        LoginKind::ScramSha256 => "kafka-sasl-ssl-scram-sha-256.v1",
        LoginKind::OAuthBearer => "kafka-sasl-ssl-oauthbearer.v1",
        LoginKind::AwsMskIam => "kafka-sasl-ssl-aws-msk-iam.v1",
        LoginKind::MutualTls => "kafka-mutual-tls.v1",
    }
}

/// Every card of this build.
pub(crate) fn cards() -> Vec<Card> {
    let mut cards = written();
    if let Ok(evidence) = Evidence::of_this_build() {
        cards.iter_mut().for_each(|card| card.promote(&evidence));
    }
    cards
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::release::evidence::Identity;

    #[test]
    fn every_accepted_profile_leads_to_known_cards() {
        for &kind in LoginKind::ALL {
            let selected = [login_card(kind)].into();
            assert!(Tuple::find("development", &selected).is_some(), "{kind:?}");
            assert_eq!(
                Tuple::find("production", &selected).is_some(),
                kind != LoginKind::Plaintext
            );
        }

        let used = listed().into_iter().flat_map(|tuple| &tuple.cards | &tuple.selectable_cards);
        assert_eq!(
            used.collect::<BTreeSet<_>>(),
            crate::release::card_files::versions().into_keys().collect()
        );
    }

    #[test]
    fn production_is_refused_until_everything_was_shown() {
        let production = listed().into_iter().find(|tuple| tuple.environment == "production");
        let selectable = production.unwrap().selectable_cards;
        let tuple =
            Tuple::find("production", &selectable.iter().map(String::as_str).collect()).unwrap();

        let build = Identity::of_this_build();
        let admit = |qualified: serde_json::Value| {
            let evidence = Evidence::compare(&qualified.to_string(), &build);
            let mut cards = declared_cards(&tuple);
            if let Ok(evidence) = &evidence {
                cards.iter_mut().for_each(|card| card.promote(evidence));
            }
            Tuple { cards, ..tuple.clone() }.require_release_eligible(evidence.as_ref())
        };

        let same = serde_json::to_value(&build).unwrap();
        assert_eq!(admit(same.clone()), Ok(()));

        let mut other = same.clone();
        other["clients"]["sqlx"] = "0.1.0".into();
        let message = admit(other).unwrap_err().to_string();
        assert!(message.contains("this build has sqlx"), "{message}");

        // Evidence for another version (99) of any one card leaves just that card unqualified.
        for Card { card_id, .. } in &tuple.cards {
            for version in ["cardVersion", "scenarioVersion"] {
                let mut other = same.clone();
                other["cards"][card_id][version] = 99.into();
                assert_eq!(admit(other).unwrap_err().why, format!("NOT_SHOWN: {card_id}"));
            }
        }
    }

    #[test]
    fn profile_selects_only_the_cards_that_it_uses() {
        let selected = |environment: &str, kafka: &str, tables: &str| {
            let text = format!(
                "environment = '{environment}'\ndatabase = 'secret://env/URL'\ncontracts = 'contracts'\n\
                 [kafka]\nbrokers = ['localhost:9093']\n{kafka}\n[destinations.shop]\ntopic = 'shop'\n{tables}"
            );
            let profile = crate::config::parse(&text, "countersign.toml".as_ref()).unwrap();
            let cards = Tuple::of(&profile).cards.into_iter();
            cards.map(|card| card.card_id).collect::<BTreeSet<_>>()
        };

        let tables = "compaction = 'allowed'\ndeclared.min.insync.replicas = 2\n[subscriptions.billing]\ndestination = 'shop'\n\
                      contracts = ['shop.order.placed']\nurl = 'https://localhost/events'\n\
                      secret = 'secret://env/SECRET'\ndead-letter-topic = 'dead'";

        let plain = "mechanism = 'PLAIN'\nusername = 'secret://env/USER'\npassword = 'secret://env/PASSWORD'";
        for (environment, login, card) in [
            ("development", "", "local-plaintext.v1"),
            ("development", plain, "kafka-sasl-ssl-plain.v1"),
            ("production", plain, "kafka-sasl-ssl-plain.v1"),
        ] {
            let basic = selected(environment, login, "");
            let full = selected(environment, &format!("{login}\ncompression = 'lz4'"), tables);
            assert!(basic.contains(card));
            assert_eq!(Vec::from_iter(&basic - &full), ["kafka-compression-none.v1"]);
            assert_eq!(
                Vec::from_iter(&full - &basic),
                [
                    "external-topic-compacted.v1",
                    "external-topic-declared.v1",
                    "kafka-compression-batch.v1",
                    "kafka-dead-letter-acknowledged.v1",
                    "kafka-rdkafka-consumer.v1",
                    "messaging-inbox-consume.v1",
                    "postgresql-inbox.v1"
                ]
            );
        }
    }

    #[test]
    fn every_card_names_existing_runbooks() {
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../runbooks");
        for card in written() {
            assert!(card.runbook_ids().next().is_some(), "{}", card.card_id);
            for id in card.runbook_ids() {
                assert!(folder.join(format!("{id}.md")).exists(), "{id}");
            }
        }
    }

    /// The tuple's cards as declared, before any promotion.
    fn declared_cards(tuple: &Tuple) -> Vec<Card> {
        let written = written().into_iter();
        let is_in_tuple =
            |card: &Card| tuple.cards.iter().any(|candidate| candidate.card_id == card.card_id);
        written.filter(is_in_tuple).collect()
    }

    #[test]
    fn every_scenario_is_a_test_that_exists() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for scenario in scenarios() {
            let (file, test) = scenario.split_once("::").expect("FILE::TEST");
            let source = std::fs::read_to_string(root.join(file)).expect(file);
            assert!(source.contains(&format!("fn {test}(")), "{scenario}");
        }
    }
}
