//! One case's database, topic and project, with a proxy in front of one dependency.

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
    Registry,
    TokenKeys,
}

pub(super) struct Site {
    pub(super) case: String,
    pub(super) dependency: Dependency,
    pub(super) proxy: TcpProxy,
    /// Its `url` and `brokers` bypass the proxy.
    pub(super) app: TestApp,
    /// The database's URL for the component.
    pub(super) database: String,
    /// The bootstrap address for the component.
    pub(super) brokers: String,
    direct: PgPool,
}

impl Dependency {
    /// About as many messages as a few rounds of work exchange with it.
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
        postgres::execute(&app.url, postgres::NEW_STORE_ID).await;

        let mut database = app.url.clone();
        let proxy = match dependency {
            Dependency::Postgres => {
                let (proxy, url) = proxy_database(&app.url).await;
                database = url;
                proxy
            }
            Dependency::Kafka => {
                let gateway = Gateway::to(&app.brokers).await;
                let proxy = TcpProxy::to(gateway.address).await;
                gateway.advertise(proxy.address);
                brokers = proxy.address.to_string();
                app.edit(&app.brokers, &brokers);
                proxy
            }
            Dependency::Registry => {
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
        let nats = Nats::start(VERSIONS[1], 1);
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

    /// Counts the handlers' effects, and asserts that none was repeated.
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
/// Silenced connections would use up the shared server's.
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
