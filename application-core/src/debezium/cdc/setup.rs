//! Checks, creates, starts, updates and removes a CDC connector: the production one, or a shadow
//! for a trial run. A *survey* is the database's report on its settings and destinations.

use super::config::{self, CONNECTOR_CLASS, MESSAGE_PREFIX};
use super::{Cdc, CdcError, blocked};
use crate::debezium::ports::cdc::{Connector, ExpectedConfig, NewConnector, Survey};
use crate::debezium::ports::connect::{
    ConnectError, ConnectVersions, ConnectorAction, ConnectorConfig,
};
use crate::history::ports::topic_reader::TopicReadError;
use domain_core::cdc::ConnectorRole;

/// The Debezium release series that the pinned properties are tested with.
const DEBEZIUM_SERIES: &str = "3.6.";

/// The definitions from which a connector is created, without secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blueprint {
    /// The statement that creates the publication.
    pub publication: String,
    /// The connector's properties.
    pub config: ExpectedConfig,
}

impl Cdc {
    /// Generates the publication and properties.
    /// Until the connector exists, the end of its name is random.
    pub async fn blueprint(&self, role: ConnectorRole) -> Result<Blueprint, CdcError> {
        let survey = self.survey(role).await?;
        let (_, expected) = self.generate(role, &survey)?;
        Ok(Blueprint { config: expected, publication: survey.publication })
    }

    /// Everything that rules out a connector of this role, each with its remedy. Changes nothing.
    ///
    /// # Errors
    /// [`CdcError`], if a system cannot be asked.
    pub async fn blockers(&self, role: ConnectorRole) -> Result<Vec<String>, CdcError> {
        let survey = self.survey(role).await?;
        let (config, _) = self.generate(role, &survey)?;
        let mut blockers = self.database_blockers(&survey);
        if role == ConnectorRole::Production {
            blockers.extend_from_slice(&survey.blockers);
        }

        blockers.extend(self.security_blockers(&config));

        // Reading a topic's end offsets shows that it exists and may be read.
        let topics = self.routes(role, &survey).into_iter().map(|(topic, _)| topic);
        for topic in topics.chain([self.settings.heartbeat_topic.clone()]) {
            match self.topics.end_offsets(&topic).await {
                Err(error @ TopicReadError::Missing(_)) => {
                    blockers.push(format!("{error}; create it"))
                }
                Err(error @ TopicReadError::Unauthorized(_)) => blockers.push(error.to_string()),
                result => drop(result?),
            }
        }

        match version_problem(&self.connect.versions().await?) {
            Some(problem) => blockers.push(problem),
            None => {
                let problems = self.connect.validate(&config).await?.into_iter();
                blockers.extend(problems.map(|problem| format!("Debezium rejects {problem}")));
            }
        }
        Ok(blockers)
    }

    /// Creates the publication and the slot of a new connector, or returns the live one. A
    /// production connector has no events until it is activated; a shadow has all that are appended
    /// from now on.
    ///
    /// # Errors
    /// [`CdcError::Blocked`] with the [blockers](Self::blockers), or another [`CdcError`].
    pub async fn prepare(&self, role: ConnectorRole) -> Result<Connector, CdcError> {
        if self.store.connector(role).await?.is_none() {
            let blockers = self.blockers(role).await?;
            if !blockers.is_empty() {
                return Err(CdcError::Blocked(blockers));
            }

            let survey = self.survey(role).await?;
            let mut topics = Vec::new();
            for (topic, destination) in self.routes(role, &survey) {
                let offsets = self.topics.end_offsets(&topic).await?;
                topics.push((topic, destination, offsets));
            }

            let (_, expected) = self.generate(role, &survey)?;
            let new = NewConnector {
                config: expected,
                name: survey.name,
                role,
                policy: self.settings.policy,
                topics,
            };
            self.store.register(&new).await?;
        }

        self.store.create_slot(&self.connector_without_gap(role).await?).await?;
        self.connector(role).await
    }

    /// Creates or resumes the prepared connector in Kafka Connect.
    ///
    /// # Errors
    /// [`CdcError::Blocked`] if it has a gap or the settings changed since it was prepared, or
    /// another [`CdcError`].
    pub async fn start(&self, role: ConnectorRole) -> Result<(), CdcError> {
        let connector = self.connector_with_intact_slot(role).await?;
        let (config, expected) = self.generate(role, &self.survey(role).await?)?;
        if expected != connector.config {
            return Err(blocked(
                "the [cdc] settings or the destinations changed after the connector was prepared; run `countersign cdc \
                 update`, or remove the connector",
            ));
        }
        self.put_config_if_changed(&connector, &config).await?;
        Ok(self.connect.apply(&connector.name, ConnectorAction::Resume).await?)
    }

    /// Applies the current settings to the connector, which also reverts changes made directly in
    /// Kafka Connect.
    pub async fn update(&self, role: ConnectorRole) -> Result<(), CdcError> {
        let connector = self.connector_with_intact_slot(role).await?;
        let has_epoch_ended = connector.epoch.is_some() && !connector.active;
        if has_epoch_ended {
            return Err(blocked("the connector's epoch has ended; run `countersign cdc remove`"));
        }

        let (config, expected) = self.generate(role, &self.survey(role).await?)?;
        let mut problems = self.security_blockers(&config);
        problems.extend(self.connect.validate(&config).await?);

        // A shadow's only route for events is its first one.
        let topic_property = "transforms.route0.replacement";
        if role == ConnectorRole::Shadow
            && expected.get(topic_property) != connector.config.get(topic_property)
        {
            problems
                .push("cdc.shadow-topic changed; remove the shadow and start a new one".to_owned());
        }

        if !problems.is_empty() {
            return Err(CdcError::Blocked(problems));
        }

        self.store.reconfigure(&connector, &expected, self.settings.policy).await?;
        self.put_config_if_changed(&connector, &config).await
    }

    /// Stops the connector's task. Its slot keeps retaining WAL.
    pub async fn stop(&self, role: ConnectorRole) -> Result<(), CdcError> {
        let name = self.connector(role).await?.name;
        match self.connect.apply(&name, ConnectorAction::Stop).await {
            Err(ConnectError::NotFound(_)) => Ok(()),
            result => Ok(result?),
        }
    }

    /// Removes the connector with its slot, publication and triggers, if there is one.
    ///
    /// # Errors
    /// [`CdcError`]; it is transient until the connector has released its slot.
    pub async fn retire(&self, role: ConnectorRole) -> Result<(), CdcError> {
        let Some(connector) = self.store.connector(role).await? else {
            return Ok(());
        };
        self.store.begin_retirement(&connector).await?;
        self.connect.apply(&connector.name, ConnectorAction::Delete).await?;
        Ok(self.store.finish_retirement(&connector).await?)
    }

    /// Like [`Self::retire`] when Kafka Connect is unreachable.
    /// Without its slot, the connector fails if it restarts.
    pub async fn abandon(&self, role: ConnectorRole) -> Result<(), CdcError> {
        if let Some(connector) = self.store.connector(role).await? {
            self.store.begin_retirement(&connector).await?;
            self.store.finish_retirement(&connector).await?;
        }
        Ok(())
    }

    async fn put_config_if_changed(
        &self,
        connector: &Connector,
        config: &ConnectorConfig,
    ) -> Result<(), CdcError> {
        // Even an unchanged configuration would restart the task.
        if self.connect.config(&connector.name).await?.as_ref() != Some(config) {
            self.connect.put_config(&connector.name, config).await?;
        }
        Ok(())
    }

    async fn survey(&self, role: ConnectorRole) -> Result<Survey, CdcError> {
        let settings = &self.settings;
        Ok(self.store.survey(&settings.prefix, role, settings.policy).await?)
    }

    /// Fails for a connector that has ever had a gap, or is being removed.
    async fn connector_without_gap(&self, role: ConnectorRole) -> Result<Connector, CdcError> {
        let connector = self.connector(role).await?;
        if connector.gap.is_some() || connector.retiring {
            return Err(blocked(format!(
                "connector {} had a data gap or is being removed, and cannot be used again; see `countersign cdc verify`",
                connector.name
            )));
        }
        Ok(connector)
    }

    /// Requires an intact slot: Debezium would create a missing one at the current position, and
    /// skip earlier events.
    async fn connector_with_intact_slot(&self, role: ConnectorRole) -> Result<Connector, CdcError> {
        // This records a missing or invalidated slot as a gap, which the next call rejects.
        self.verify(role).await?;
        let connector = self.connector_without_gap(role).await?;
        match connector.start_lsn {
            Some(_) => Ok(connector),
            None => Err(blocked("the connector's replication slot has not been created yet")),
        }
    }

    /// The connector's properties, and the same without secrets, which the database stores.
    fn generate(
        &self,
        role: ConnectorRole,
        survey: &Survey,
    ) -> Result<(ConnectorConfig, ExpectedConfig), CdcError> {
        let source = self.settings.source.as_ref().map_err(blocked)?;
        Ok(config::generate(&self.settings, source, role, &survey.name, &survey.routes))
    }

    /// The topics that receive events, each with its destination, which is the outbox's name for
    /// it. A shadow has one topic for all destinations, which `None` stands for.
    fn routes(&self, role: ConnectorRole, survey: &Survey) -> Vec<(String, Option<String>)> {
        let route =
            |(destination, topic): &(String, String)| (topic.clone(), Some(destination.clone()));
        match role {
            ConnectorRole::Production => survey.routes.iter().map(route).collect(),
            ConnectorRole::Shadow => vec![(self.settings.shadow_topic.clone(), None)],
        }
    }

    fn database_blockers(&self, survey: &Survey) -> Vec<String> {
        let settings = &self.settings;
        let mut blockers = Vec::new();
        if !survey.logical {
            blockers.push("wal_level must be logical; change it and restart PostgreSQL".to_owned());
        }
        if settings.production && !survey.wal_bounded {
            blockers.push("max_slot_wal_keep_size is unlimited, so a stalled connector could fill the disk; set it".to_owned());
        }

        if survey.routes.is_empty() {
            blockers.push(
                "no destination is published; run `countersign contracts publish`".to_owned(),
            );
        }

        if !settings.allow_other_slots && !survey.other_slots.is_empty() {
            blockers.push(format!(
                "other logical slots in this database ({}) would receive the connector's heartbeat messages; set \
                 message.prefix.exclude.list={MESSAGE_PREFIX} on other Debezium connectors, then set cdc.other-slots = \"allow\"",
                survey.other_slots.join(", ")
            ));
        }

        for (destination, topic) in &survey.routes {
            if [&settings.heartbeat_topic, &settings.shadow_topic].contains(&topic) {
                blockers.push(format!("topic {topic} belongs to destination {destination}; heartbeats and the shadow need their own topics"));
            }
        }
        blockers
    }

    fn security_blockers(&self, config: &ConnectorConfig) -> Vec<String> {
        let required: [(&str, &[&str]); 2] = [
            ("database.sslmode", &["verify-full"]),
            ("producer.override.security.protocol", &["SASL_SSL", "SSL"]),
        ];
        let unmet = required.into_iter().filter(|(key, values)| {
            self.settings.production
                && !config.get(key).is_some_and(|value| values.contains(&value))
        });

        let blocker = |(key, values): (&str, &[&str])| {
            format!("production requires {key}={} in cdc.properties", values.join(" or "))
        };
        unmet.map(blocker).collect()
    }
}

pub(super) fn version_problem(versions: &ConnectVersions) -> Option<String> {
    let installed: Vec<_> = versions
        .plugins
        .iter()
        .filter(|(class, _)| class == CONNECTOR_CLASS)
        .map(|(_, version)| version.as_str())
        .collect();
    let supported = !installed.is_empty()
        && installed.iter().all(|version| version.starts_with(DEBEZIUM_SERIES));

    (!supported).then(|| {
        format!(
            "Kafka Connect must have only version {DEBEZIUM_SERIES}x of Debezium's \
             PostgreSQL connector, but has [{}]",
            installed.join(", ")
        )
    })
}
