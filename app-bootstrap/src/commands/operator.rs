//! Connects the operator commands to a running service or to the database.

use crate::config::{self, Environment, Profile, Secret};
use crate::runtime::database;
use crate::runtime::process::{ProcessTimer, host, user};
use anyhow::Context as _;
use application_core::operator::Principal;
use domain_core::identity::OperatorId;
use inbound_cli::{Database, Endpoint, Session};
use inbound_operator_http::{Caller, local};
use library_operator_api::{CallError, Client, Request};
use outbound_persistence_postgres::PostgresStore;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;

/// Opens a session. The profile is loaded only if there is no `--server`.
pub(super) fn connect(
    endpoint: Endpoint<Secret>,
    profile: &Path,
    json: bool,
) -> anyhow::Result<Session> {
    let session = |client: Box<dyn Client>| Session {
        client,
        store: None,
        erasures: None,
        verifier: None,
        timer: Arc::new(ProcessTimer),
        json,
    };
    if let Some(server) = endpoint.server {
        let token = Secret::Variable("COUNTERSIGN_TOKEN".to_owned()).read();
        let token = token.with_context(|| format!("an access token is required for {server}"))?;
        return Ok(session(Box::new(Caller::There { server, token })));
    }

    // Without a server, the operator API runs in this process, directly on the database.
    let url = endpoint.user.database.as_ref();
    if url.is_none() && config::Nats::load_alone(profile)?.is_some() {
        return Err(super::nats_profile::no_outbox(profile));
    }

    let profile = config::load_for_database(profile, url)?;
    let store = Arc::new(store(&profile, &endpoint.user)?);
    let operators = inbound_operator_http::Api::new(&store);

    // A user with the database's credentials could make any change in SQL, so nothing is denied.
    let router = local(operators, Principal::owner(local_user()?));

    // The API reports the profile's name for the deployment, unless `--database` may have selected
    // another deployment.
    let router = match url {
        None => profile.installation().describe(router),
        Some(_) => router,
    };

    // Without a profile file, `--database` gets the defaults of a development profile. That says
    // nothing about the database, so it does not count here.
    let is_for_development =
        profile.environment == Environment::Development && profile.file.is_file();
    let client = Local {
        caller: Caller::Here(router),
        development: is_for_development.then(|| store.clone()),
    };

    // A verification compares a topic with the outbox. It reads payloads, which only the relay's
    // database user may do.
    let verifier = move || {
        let profile = config::load(&profile.file)?;
        let relay = database::open(&profile, database::DATABASE, &profile.database)?;
        crate::brokers::verification::open(&profile, Arc::new(relay))
    };
    Ok(Session {
        verifier: Some(Box::new(verifier)),
        store: Some(store.clone()),
        erasures: Some(store),
        ..session(Box::new(client))
    })
}

/// The operator API in this process.
struct Local {
    caller: Caller,
    /// The database, if the profile is for development.
    development: Option<Arc<PostgresStore>>,
}

#[async_trait::async_trait]
impl Client for Local {
    async fn send(&self, request: Request<'_>) -> Result<Value, CallError> {
        self.caller.send(request).await
    }

    async fn is_development(&self) -> bool {
        match &self.development {
            Some(store) => store.is_development().await.unwrap_or(false),
            None => false,
        }
    }
}

/// The store for commands that need the role `countersign_operator`.
pub(super) fn store(profile: &Profile, user: &Database<Secret>) -> anyhow::Result<PostgresStore> {
    match &user.database {
        Some(url) => database::open(profile, "--database", url),
        None => database::open_for_operators(profile),
    }
}

/// This process's user as the audit log names it: `local:USER@HOST`.
pub(super) fn local_user() -> anyhow::Result<OperatorId> {
    Ok(OperatorId::parse(format!("local:{}@{}", user(), host()))?)
}
