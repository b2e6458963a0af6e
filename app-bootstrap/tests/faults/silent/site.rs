//! The environment of one test of a silent network outage: a database, a topic and a project
//! folder. The component under test reaches one of its dependencies through a TCP proxy, which the
//! test can make stop forwarding without closing its connections.

use crate::app::{Serving, TestApp, environment};
use crate::server::Server;
use crate::tcp_proxy::TcpProxy;
use outbound_persistence_postgres::PostgresStore;
use serde_json::json;
use sqlx::{AssertSqlSafe, Executor as _, PgPool};
use std::net::{Ipv4Addr, SocketAddr};
use testkit::kafka::gateway::Gateway;
use testkit::nats::{Nats, VERSIONS};
use testkit::postgres;
use testkit::service::mock_registry::use_mock_with;
use testkit::service::registry::write_schema;
use url::Url;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependency {
    Postgres,
    Kafka,
    Nats,
    /// The schema registry.
    Registry,
    /// The endpoint that serves a token issuer's public keys.
    TokenKeys,
}

pub(super) struct Site {
    /// The test case's name, for failure messages.
    pub(super) case: String,
    pub(super) dependency: Dependency,
    pub(super) proxy: TcpProxy,
    /// Its `url` and `brokers` bypass the proxy.
    pub(super) app: TestApp,
    /// The database's URL for the component.
    pub(super) database: String,
    /// The bootstrap address for the component.
    pub(super) brokers: String,
    /// The test's own connections, which bypass the proxy.
    direct: PgPool,
}

impl Dependency {
    /// Roughly how many network messages a few rounds of work exchange with this dependency.
    /// An outage starts after a random number of messages below this.
    pub(super) fn messages(self) -> usize {
        match self {
            Self::Postgres => 200,
            Self::Kafka => 60,
            Self::Nats => 12,
            Self::Registry | Self::TokenKeys => 4,
        }
    }
}

impl Site {
    pub(super) async fn new(case: &str, server: &str, dependency: Dependency) -> Self {
        let mut brokers = environment("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP");
        let app = TestApp::on(server.to_owned(), brokers.clone()).await;
        // The database is a copy of the template, so it needs an identity of its own.
        postgres::execute(&app.url, postgres::NEW_STORE_ID).await;

        let mut database = app.url.clone();
        let proxy = match dependency {
            Dependency::Postgres => {
                let (proxy, url) = proxy_database(&app.url).await;
                database = url;
                proxy
            }
            Dependency::Kafka => {
                // Clients connect to the address that the broker advertises, so a gateway replaces
                // it with the proxy's.
                let gateway = Gateway::to(&app.brokers).await;
                let proxy = TcpProxy::to(gateway.address).await;
                gateway.advertise(proxy.address);
                brokers = proxy.address.to_string();
                app.edit(&app.brokers, &brokers);
                proxy
            }
            Dependency::Registry => {
                // The mock answers every request with version 1 of the test's Avro schema.
                let file = app.path().join(write_schema(&app, "avro", 1));
                let schema = std::fs::read_to_string(file).unwrap();
                use_mock_with(&app, move |_, _| Some(json!({ "id": 1, "schema": schema }))).await
            }
            // The component starts these servers, and redirects the proxy.
            Dependency::Nats | Dependency::TokenKeys => TcpProxy::to(unused_address()).await,
        };

        Self {
            case: case.to_owned(),
            dependency,
            proxy,
            direct: PgPool::connect_lazy(&app.url).unwrap(),
            app,
            database,
            brokers,
        }
    }

    /// Returns the server, and its URL for the component.
    pub(super) fn start_nats(&self) -> (Nats, String) {
        let [_, newest_version] = VERSIONS;
        let nodes = 1;
        let nats = Nats::start(newest_version, nodes);
        let url = if self.dependency == Dependency::Nats {
            self.proxy.redirect((Ipv4Addr::LOCALHOST, nats.port()).into());
            format!("nats://{}", self.proxy.address)
        } else {
            nats.url()
        };
        (nats, url)
    }

    pub(super) fn publish_contracts(&self) {
        self.app.run(&["contracts", "publish"]);
    }

    pub(super) fn serve(&self) -> Serving {
        self.app.serve_with("countersign.toml", &[("DATABASE_URL", &self.database)])
    }

    pub(super) fn write(&self, file: &str, text: &str) {
        std::fs::write(self.app.path().join(file), text).unwrap();
    }

    pub(super) async fn execute(&self, sql: &str) {
        self.direct.execute(AssertSqlSafe(sql)).await.unwrap();
    }

    /// Counts the rows that handlers inserted into `effect`, and asserts that no id was repeated.
    pub(super) async fn effects(&self) -> usize {
        let effects = self.count("effect").await;
        let repeated = "(SELECT FROM effect GROUP BY id HAVING count(*) > 1) AS repeated";
        assert_eq!(self.count(repeated).await, 0, "{}", self.case);
        effects
    }

    /// Counts the rows of a table, which may be followed by a `WHERE` clause.
    pub(super) async fn count(&self, rows: &str) -> usize {
        let query = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
        let count: i64 = query.fetch_one(&self.direct).await.unwrap();
        count.try_into().unwrap()
    }
}

/// Starts a server whose new databases are migrated, and have a table for the handlers' effects.
/// The shared test server would run out of connections, because silenced ones stay open.
pub(super) async fn start_postgres() -> (Server, String) {
    let mut server = Server::start("postgres", &["-c", "max_connections=600"]);
    let url = server.url().await;

    // Concurrent recoveries log in hundreds of times, and a debug build hashes passwords slowly.
    let password = Url::parse(&url).unwrap().password().unwrap().to_owned();
    let rehash = format!("SET scram_iterations = 1; ALTER ROLE postgres PASSWORD '{password}'");
    postgres::execute(&url, &rehash).await;

    let template = postgres::url(&url, "template1");
    let store = PostgresStore::new(template.parse().unwrap(), 1);
    store.migrate().await.unwrap();
    store.close().await;
    postgres::execute(&template, "CREATE TABLE effect (id text)").await;

    (server, url)
}

/// Returns a proxy to a database's server, and the database's URL through it.
pub(super) async fn proxy_database(url: &str) -> (TcpProxy, String) {
    let mut url = Url::parse(url).unwrap();
    let proxy = TcpProxy::to(url.socket_addrs(|| Some(5432)).unwrap()[0]).await;

    url.set_ip_host(proxy.address.ip()).unwrap();
    url.set_port(Some(proxy.address.port())).unwrap();
    (proxy, url.into())
}

pub(super) fn unused_address() -> SocketAddr {
    let [port] = testkit::ports::reserve();
    (Ipv4Addr::LOCALHOST, port).into()
}
