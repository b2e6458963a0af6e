//! Parses the files in `config/messaging` that are compiled in. A *card* describes a capability and
//! names its required tests, its *scenarios*. A *tuple* is a combination of cards that is tested
//! together.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

const CARDS: &str = include_str!("../../../config/messaging/readiness-cards.yaml");
const TUPLES: &str = include_str!("../../../config/messaging/profile-compatibility.yaml");

/// Whether this build runs unqualified cards in production mode, for tests that qualify them.
pub(crate) const QUALIFICATION: bool = cfg!(feature = "qualification");

/// A card's qualification level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Maturity {
    /// Declared but not implemented.
    NotImplemented,
    /// Implemented, with incomplete evidence.
    ImplementedCandidate,
    /// Allowed in production.
    ReleaseEligible,
}

/// One capability.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Card {
    /// Its name with its version.
    pub card_id: String,
    /// Its qualification level.
    pub maturity: Maturity,
    /// The fingerprint of the evidence that covers it; empty without evidence.
    #[serde(default)]
    pub evidence_fingerprint: String,
    /// Its guarantees.
    pub guarantees: Vec<String>,
    /// What it explicitly does not guarantee.
    pub explicit_non_guarantees: Vec<String>,
    /// The tests that must pass.
    pub required_scenarios: Vec<String>,
    /// The other fields, as written.
    #[serde(flatten)]
    pub more: serde_json::Map<String, serde_json::Value>,
}

/// The version of a card's guarantees, and of the scenarios that test them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CardVersions {
    card_version: u32,
    scenario_version: u32,
}

/// The card and scenario version of each card.
pub(crate) fn versions() -> BTreeMap<String, CardVersions> {
    let entry = |card: Card| {
        let versions = serde_json::from_value(card.more.into());
        (card.card_id, versions.expect("every card has both versions"))
    };
    written().into_iter().map(entry).collect()
}

/// Every card as its file declares it, before evidence raises any card's maturity.
pub(crate) fn written() -> Vec<Card> {
    #[derive(Deserialize)]
    struct File {
        cards: Vec<Card>,
    }
    static FILE: LazyLock<File> =
        LazyLock::new(|| serde_saphyr::from_str(CARDS).expect("the file is part of the build"));
    FILE.cards.clone()
}

/// Every test that a card or a tuple needs.
pub(crate) fn scenarios() -> BTreeSet<String> {
    let cards = written().into_iter().flat_map(|card| card.required_scenarios);
    let tuples = listed().into_iter();
    cards.chain(tuples.flat_map(|tuple| tuple.interaction_scenarios)).collect()
}

/// A tuple as its file declares it.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ListedTuple {
    pub(crate) tuple_id: String,
    pub(crate) environment: String,
    /// The cards that every profile with this tuple uses.
    pub(crate) cards: BTreeSet<String>,
    /// The cards that a profile's settings may add.
    pub(crate) selectable_cards: BTreeSet<String>,
    /// The tests that exercise the cards together.
    pub(crate) interaction_scenarios: Vec<String>,
}

/// Every tuple, in the order of its file.
pub(crate) fn listed() -> Vec<ListedTuple> {
    #[derive(Deserialize)]
    struct File {
        tuples: Vec<ListedTuple>,
    }
    let file: File = serde_saphyr::from_str(TUPLES).expect("the file is part of the build");
    file.tuples
}
