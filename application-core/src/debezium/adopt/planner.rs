//! Plans the takeover (adoption) of an existing outbox table from its connector's settings, and
//! changes nothing. The plan maps rows to records and lists the topics. Each difference from the
//! connector's output is a remark.
//!
//! Each topic gets a destination, and a contract under which the table's rows are appended.

use super::coverage::{Reader, TABLES};
use super::translate::Translation;
use super::{Connector, Plan, Remark, Settings, Table, translate};
use crate::debezium::adopt::Replication;
use crate::debezium::ports::connect::ConnectorConfig;
use crate::store::StoreError;
use domain_core::hashing::Sha256Digest;
use std::collections::{BTreeMap, BTreeSet};

/// The start of the name of every contract that a plan creates.
pub const CONTRACT_PREFIX: &str = "adopted.";
/// Kafka's limit for a topic's name.
const MAX_TOPIC_BYTES: usize = 249;
/// How much of a topic's name its destination keeps, which leaves room for a hash.
const DESTINATION_STEM_BYTES: usize = 72;
/// The hexadecimal digits of that hash.
const HASH_DIGITS: usize = 8;

/// Plans adoptions.
pub struct Planner<'a> {
    /// Reads the table.
    pub tables: &'a dyn Replication,
}

/// The input of the planner.
#[derive(Debug, Default)]
pub struct Request {
    /// The table, as SQL would name it.
    pub table: String,
    /// The connector's properties.
    pub config: ConnectorConfig,
    /// Its REST address.
    pub connector: Option<Connector>,
    /// The topics that Kafka Connect has seen it write to.
    pub active_topics: Vec<String>,
    /// Further topics to allow.
    pub topics: Vec<String>,
    /// Topics not to allow.
    pub without_topics: Vec<String>,
    /// The settings whose differences the operator accepts.
    pub ignored: Vec<String>,
    /// The table's earlier plan. Its topics are kept, and so is its mapping if there are no
    /// properties.
    pub previous: Option<Plan>,
    /// The destinations that exist already, and their topics.
    pub destinations: BTreeMap<String, String>,
}

/// A plan and its differences from the connector.
#[derive(Debug)]
pub struct Draft {
    /// The plan; `None` if a remark is blocking.
    pub plan: Option<Plan>,
    /// The differences.
    pub remarks: Vec<Remark>,
}

/// Why nothing could be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// There is no such table.
    #[error("table {0} does not exist in this database")]
    NoTable(String),
    /// A requested topic has an invalid name.
    #[error("{0:?} is not a valid topic name: use 1 to 249 characters of A-Z a-z 0-9 . _ -")]
    Topic(String),
    /// No topic was found.
    #[error("the table is empty and no topic is known; name each topic with --topic")]
    NoTopics,
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Planner<'_> {
    /// Plans an adoption.
    pub async fn plan(&self, mut request: Request) -> Result<Draft, PlanError> {
        let table = self.tables.describe(&request.table).await?;
        if let Some(invalid) = request.topics.iter().find(|topic| !is_valid_topic_name(topic)) {
            return Err(PlanError::Topic(invalid.clone()));
        }

        let mut topics: BTreeSet<_> = request.topics.iter().cloned().collect();
        // Without connector properties, an earlier plan is reused and only its topics change.
        let has_properties = !request.config.0.is_empty();
        let (mut plan, remarks) = match request.previous.take() {
            Some(plan) if !has_properties => (plan, Vec::new()),
            previous => {
                let table = table.ok_or_else(|| PlanError::NoTable(request.table.clone()))?;
                let translation =
                    self.translate_settings(&table, &request, previous.as_ref()).await?;
                if translation.remarks.iter().any(|remark| remark.blocking) {
                    return Ok(Draft { plan: None, remarks: translation.remarks });
                }
                topics.extend(self.find_topics(&table, &request, &translation).await?);

                let Translation { mut source, mut mapping, remarks, .. } = translation;
                if let Some(source) = &mut source {
                    source.connector = request.connector;
                }
                mapping.topics = previous.map(|plan| plan.mapping.topics).unwrap_or_default();
                (Plan { table: table.name, source, mapping }, remarks)
            }
        };

        let contracts = &mut plan.mapping.topics;
        name_contracts(contracts, topics, &request.destinations);
        contracts.retain(|topic, _| !request.without_topics.contains(topic));
        if contracts.is_empty() {
            return Err(PlanError::NoTopics);
        }

        Ok(Draft { plan: Some(plan), remarks })
    }

    /// Translates the connector's settings. A remark that the operator ignores no longer blocks.
    async fn translate_settings(
        &self,
        table: &Table,
        request: &Request,
        previous: Option<&Plan>,
    ) -> Result<Translation, PlanError> {
        let config = &request.config;
        let mut translation = translate(table, Settings::new(config.clone()));
        self.check_source(&table.name, config, &request.active_topics, &mut translation).await?;

        let had_source = previous.is_some_and(|plan| plan.source.is_some());
        if had_source && translation.source.is_none() {
            translation.remarks.push(Remark::blocking(
                "connector.class",
                "the earlier plan has a connector's settings, \
                 which would be lost; pass --connector again",
            ));
        }

        for remark in &mut translation.remarks {
            if request.ignored.contains(&remark.setting) {
                remark.blocking = false;
            }
        }
        Ok(translation)
    }

    /// The topics that the connector has written events to, or that the table's rows are routed to.
    async fn find_topics(
        &self,
        table: &Table,
        request: &Request,
        translation: &Translation,
    ) -> Result<Vec<String>, PlanError> {
        let mut found = self.tables.routed_topics(table, &translation.mapping.route).await?;
        let active = request.active_topics.iter();
        let prefix = &translation.topic_prefix;
        found.extend(active.filter(|topic| !is_connectors_own(topic, prefix)).cloned());
        found.extend(translation.constant_topic.clone());
        found.retain(|topic| is_valid_topic_name(topic));
        Ok(found)
    }

    /// Adds the remarks on what the connector's slot and publication leave out or add.
    async fn check_source(
        &self,
        table: &str,
        config: &ConnectorConfig,
        active_topics: &[String],
        translation: &mut Translation,
    ) -> Result<(), PlanError> {
        let Some(source) = &translation.source else { return Ok(()) };

        let reader = Reader { replication: self.tables, table, source, config };
        let mut found = reader.gaps().await?;
        // Only a real connector can publish anything else, and only its settings name a class.
        if config.get("connector.class").is_some() {
            let messages = format!("{}.message", translation.topic_prefix);
            found.extend(reader.extras(active_topics.contains(&messages)).await?);
        }

        // The translation checked only the text of the table list; use the database's
        // answer instead. Any other setting that has a remark already gets no second one.
        let remarks = &mut translation.remarks;
        remarks.retain(|remark| remark.setting != TABLES);
        found.retain(|new| remarks.iter().all(|old| old.setting != new.setting));
        remarks.extend(found);
        Ok(())
    }
}

/// Adds a contract for each new topic to `contracts`, which is keyed by topic. `destinations` has
/// the topics of the existing destinations, whose names it may reuse only for those topics.
fn name_contracts(
    contracts: &mut BTreeMap<String, String>,
    topics: BTreeSet<String>,
    destinations: &BTreeMap<String, String>,
) {
    for topic in topics {
        if !contracts.contains_key(&topic) {
            let is_free = |name: &str| {
                !contracts.values().any(|contract| destination_of(contract) == name)
                    && destinations.get(name).is_none_or(|other| *other == topic)
            };
            let contract = format!("{CONTRACT_PREFIX}{}", destination_name(&topic, is_free));
            contracts.insert(topic, contract);
        }
    }
}

/// The destination of a contract that a plan names.
pub fn destination_of(contract: &str) -> &str {
    contract.strip_prefix(CONTRACT_PREFIX).unwrap_or(contract)
}

fn is_valid_topic_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=MAX_TOPIC_BYTES).contains(&name.len()) && name.bytes().all(allowed)
}

/// Whether a topic carries the connector's heartbeats, transaction metadata or logical decoding
/// messages.
fn is_connectors_own(topic: &str, prefix: &str) -> bool {
    matches!(topic.strip_prefix(prefix), Some(".transaction" | ".message"))
        || topic.contains("heartbeat") && topic.ends_with(&format!(".{prefix}"))
}

/// A destination name that resembles the topic.
/// Topics that differ only in case or punctuation get a hash as well.
fn destination_name(topic: &str, is_free: impl Fn(&str) -> bool) -> String {
    let mut name = topic.to_ascii_lowercase().replace(['.', '_'], "-");
    if !name.starts_with(|first: char| first.is_ascii_lowercase()) {
        name.insert_str(0, "topic-");
    }
    name.truncate(DESTINATION_STEM_BYTES);
    if is_free(&name) {
        return name;
    }
    format!("{name}-{}", &Sha256Digest::of(topic.as_bytes()).to_hex()[..HASH_DIGITS])
}

#[cfg(test)]
mod tests {
    use super::*;
    use domain_core::identity::{ContractId, LogicalDestinationId};

    #[test]
    fn every_topic_gets_a_valid_and_distinct_name() {
        let all_free = |_: &str| true;
        let all_taken = |_: &str| false;
        assert_eq!(
            destination_name("outbox.event.Order_Line", all_free),
            "outbox-event-order-line"
        );
        assert_ne!(destination_name("Order", all_taken), destination_name("order", all_taken));

        // A name must start with a letter, and must stay short enough with its hash.
        for topic in ["_a", "1", &"x".repeat(MAX_TOPIC_BYTES)] {
            let name = destination_name(topic, all_taken);
            ContractId::parse(format!("{CONTRACT_PREFIX}{name}")).unwrap();
            LogicalDestinationId::parse(name).unwrap();
        }
    }
}
