//! The `countersign_sessions` library as a component in the tests of silent network outages.
//!
//! The library accepts a client's commands over HTTP, and runs each in a database transaction. Its
//! host runs in the test's process. The handler inserts one `effect` row per command, so the row
//! count shows whether each command ran exactly once.

use super::http::{ACTOR, Api, PROFILE};
use super::pools;
use super::scenario::{Component, RECOVERY_LIMIT};
use super::site::{Site, unused_address};
use countersign_sessions::client::{Client, Profile, Status};
use countersign_sessions::{Actor, Authenticator, Command, Principal, Server, Service};
use serde_json::{Value, json};
use sqlx::PgPool;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

const TOKEN: &str = "sesame";
/// The version of the actor's profile, which the client and the host must agree on.
const PROFILE_VERSION: &str = "1";
/// The number of handlers that run at once, each with a connection.
const HANDLER_CONNECTIONS: u8 = 4;
/// The library's pool for requests and leases.
const OWN_CONNECTIONS: usize = 8;

pub(super) struct Sessions {
    server: Server,
    client: Client,
    submitted: usize,
    outcomes: JoinSet<Status>,
    /// Dropping it stops `task`, which runs the service.
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

pub(super) fn service(site: &Site) -> Service {
    let actor = Actor::new(ACTOR, PROFILE, PROFILE_VERSION).handle(
        "place",
        async |tx, command: Command<Value>| {
            let insert = sqlx::query("INSERT INTO effect VALUES ($1)").bind(command.session_id());
            insert.execute(&mut **tx).await?;
            Ok(json!({}))
        },
    );

    Service::builder(&PgPool::connect_lazy(&site.database).unwrap())
        .actor(actor)
        .concurrency(HANDLER_CONNECTIONS.into())
        .build()
        .unwrap()
}

impl Sessions {
    pub(super) async fn start(site: &Site) -> Self {
        let service = service(site);
        let principal = Principal::with_roles("ada".parse().unwrap(), []);
        let authenticator = Authenticator::for_one(TOKEN, principal);
        let server = service.listen(unused_address(), authenticator).await.unwrap();

        let url = format!("http://{}", server.address());
        let source =
            crate::app::eventually("the host connects", async || service.source().await.ok()).await;
        let client = Client::new(&url, &source, || TOKEN.to_owned()).unwrap();

        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move { service.run(async { drop(stopped.await) }).await });
        Self { server, client, submitted: 0, outcomes: JoinSet::new(), stop, task }
    }
}

impl Component for Sessions {
    const STOP_LIMIT: Duration = RECOVERY_LIMIT;

    async fn submit(&mut self, _: &Site) {
        self.submitted += 1;
        let id = format!("order-{}", self.submitted);
        let mut session = self.client.session(&id, Profile::new(ACTOR, PROFILE, PROFILE_VERSION));

        self.outcomes.spawn(async move {
            session.submit(&id, "place", json!({})).await.unwrap();
            session.outcome(&id).await.unwrap().status
        });
    }

    async fn has_caught_up(&mut self, site: &Site) -> bool {
        while let Some(status) = self.outcomes.try_join_next() {
            assert_eq!(status.unwrap(), Status::Completed, "{}", site.case);
        }
        self.outcomes.is_empty() && site.effects().await == self.submitted
    }

    /// Asserts that the outages cost neither pool a connection. `assert_size` locks a schema's
    /// tables, and generates load until that many connections wait for them.
    async fn assert_full_pools(&mut self, site: &Site) {
        let api = Api::Sessions(self.server.address());
        let requests = async || {
            for _ in 0..OWN_CONNECTIONS {
                tokio::spawn(api.accepts(TOKEN.to_owned()));
            }
        };
        pools::assert_size(site, "countersign", OWN_CONNECTIONS, requests).await;

        let commands = async || self.submit(site).await;
        pools::assert_size(site, "public", HANDLER_CONNECTIONS.into(), commands).await;
    }

    async fn stop(self) {
        drop(self.stop);
        self.task.await.unwrap();
    }
}
