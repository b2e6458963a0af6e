//! One Kafka broker that offers every login, and one PostgreSQL server that accepts only TLS.
//!
//! Invariant: the tests of a run share both, and each uses a database, topics and database users of
//! its own.

use crate::authority::Authority;
use crate::kafka_process;
use crate::{DEADLINE, block_on, wait_until};
use rcgen::ExtendedKeyUsagePurpose::ServerAuth;
use rdkafka::ClientConfig;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use sqlx::{Connection as _, PgConnection};
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::sync::LazyLock;
use testkit::shared::Shared;

/// Part of every secret, so that one search finds a leak.
pub(crate) const SECRET: &str = "s3cr3t-9f2c";

pub(crate) static BROKER: LazyLock<Broker> = LazyLock::new(Broker::open);
pub(crate) static POSTGRES: LazyLock<Postgres> = LazyLock::new(Postgres::open);

pub(crate) struct Broker {
    /// Signs the broker's certificate and the client certificates that it accepts.
    pub(crate) ca: Authority,
    /// A plaintext listener, on which the tests are a superuser.
    pub(crate) admin: SocketAddr,
    /// A login over TLS.
    pub(crate) sasl_port: u16,
    pub(crate) mutual_tls_port: u16,
    /// TLS without a login.
    pub(crate) tls_port: u16,
    /// A login without TLS.
    pub(crate) sasl_plaintext_port: u16,
    /// The folder and ports that the test processes of a run share. The first starts the server.
    shared: Shared,
}

impl Broker {
    fn open() -> Self {
        let shared = Shared::open("logins", Self::start);
        // The ports are in the order in which `start` assigns them.
        let [_, _, sasl_port, mutual_tls_port, _, _, tls_port, sasl_plaintext_port] =
            shared.ports();
        Self {
            ca: Authority::shared(&shared),
            admin: shared.url("kafka").parse().unwrap(),
            sasl_port,
            mutual_tls_port,
            tls_port,
            sasl_plaintext_port,
            shared,
        }
    }

    /// Opens a plaintext listener that reports no topic settings. Only one test may call this.
    pub(crate) fn without_describe_configs(&self) -> SocketAddr {
        let [_, _, _, _, proxied, proxy, _, _] = self.shared.ports();
        let address = SocketAddr::from(([127, 0, 0, 1], proxy));
        crate::proxy::hide_describe_configs(address, proxied);
        address
    }

    /// Each user exists for one mechanism only.
    /// Topics without ACLs are open to every authenticated principal.
    fn start(shared: &Shared) {
        const MODULES: &str = "org.apache.kafka.common.security";
        let ca = Authority::shared(shared);
        shared.write("kafka/keys.pem", &ca.broker());
        shared.write("kafka/ca.pem", &ca.pem);

        // `open` and `without_describe_configs` rely on this order. The listener on `proxied`
        // advertises `proxy`, and the one on `login` has SASL without TLS.
        let [controller, admin, sasl, mutual, proxied, proxy, tls, login] = shared.ports();
        let folder = shared.path("kafka");
        let path = folder.display();

        let properties = format!(
            r#"process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller}
listeners=ADMIN://127.0.0.1:{admin},SASL://127.0.0.1:{sasl},MUTUAL://127.0.0.1:{mutual},PROXIED://127.0.0.1:{proxied},TLS://127.0.0.1:{tls},LOGIN://127.0.0.1:{login},CONTROLLER://127.0.0.1:{controller}
advertised.listeners=ADMIN://127.0.0.1:{admin},SASL://localhost:{sasl},MUTUAL://localhost:{mutual},PROXIED://127.0.0.1:{proxy},TLS://localhost:{tls},LOGIN://localhost:{login}
listener.security.protocol.map=ADMIN:PLAINTEXT,SASL:SASL_SSL,MUTUAL:SSL,PROXIED:PLAINTEXT,TLS:SSL,LOGIN:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
controller.listener.names=CONTROLLER
inter.broker.listener.name=ADMIN
ssl.keystore.type=PEM
ssl.keystore.location={path}/keys.pem
ssl.truststore.type=PEM
ssl.truststore.location={path}/ca.pem
listener.name.mutual.ssl.client.auth=required
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
listener.name.sasl.plain.sasl.jaas.config={MODULES}.plain.PlainLoginModule required user_plain="{SECRET}" user_limited="{SECRET}";
listener.name.sasl.scram-sha-256.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;
listener.name.sasl.scram-sha-512.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;
listener.name.sasl.oauthbearer.sasl.jaas.config={MODULES}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="kafka";
listener.name.login.sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.login.scram-sha-512.sasl.jaas.config={MODULES}.scram.ScramLoginModule required;
connections.max.reauth.ms=3600000
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS
allow.everyone.if.no.acl.found=true
log.dirs={path}/data
log.cleaner.dedupe.buffer.size=2097152
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
group.initial.rebalance.delay.ms=0
"#
        );

        let users =
            [256, 512].map(|bits| format!("SCRAM-SHA-{bits}=[name=scram{bits},password={SECRET}]"));
        kafka_process::start(shared, "kafka", admin, &properties, &users);
    }

    pub(crate) fn create_topic(&self, name: &str, cleanup_policy: &str) {
        let admin: AdminClient<_> =
            ClientConfig::new().set("bootstrap.servers", self.admin.to_string()).create().unwrap();
        let topic = NewTopic::new(name, 1, TopicReplication::Fixed(1))
            .set("cleanup.policy", cleanup_policy);
        let options = AdminOptions::new().request_timeout(Some(DEADLINE));
        assert_eq!(
            block_on(admin.create_topics([&topic], &options)).unwrap(),
            [Ok(name.to_owned())]
        );

        wait_until("the topic has a leader", || {
            admin.inner().fetch_watermarks(name, 0, DEADLINE).is_ok()
        });
    }

    /// The codec number of each record batch in a topic, read from the broker's log segment.
    pub(crate) fn batch_codecs(&self, topic: &str) -> Vec<u8> {
        // A batch's header has its offset (8 bytes), length (4), leader epoch (4), magic (1),
        // CRC (4) and attributes (2). The lowest three bits of the attributes are the codec.
        const LENGTH_START: usize = 8;
        const LENGTH_END: usize = 12;
        const ATTRIBUTES_LOW_BYTE: usize = 22;
        const CODEC_MASK: u8 = 0b111;

        let first_segment = format!("kafka/data/{topic}-0/{:020}.log", 0);
        let segment = fs::read(self.shared.path(&first_segment)).unwrap();
        let (mut codecs, mut start) = (Vec::new(), 0);
        while let Some(header) = segment.get(start..=start + ATTRIBUTES_LOW_BYTE) {
            codecs.push(header[ATTRIBUTES_LOW_BYTE] & CODEC_MASK);
            let length = u32::from_be_bytes(header[LENGTH_START..LENGTH_END].try_into().unwrap());
            start += LENGTH_END + length as usize;
        }
        codecs
    }

    pub(crate) fn set_quota(&self, user: &str, bytes_per_second: u32) {
        let arguments = format!(
            "--bootstrap-server {} --alter --entity-type users --entity-name {user} \
             --add-config producer_byte_rate={bytes_per_second},consumer_byte_rate={bytes_per_second}",
            self.admin
        );
        kafka_process::configs(&arguments.split(' ').collect::<Vec<_>>());
    }
}

pub(crate) struct Postgres {
    pub(crate) superuser_url: String,
    shared: Shared,
}

impl Postgres {
    fn open() -> Self {
        let shared = Shared::open("postgres-tls", Self::start);
        let superuser_url = shared.url("postgres");
        let server = Self { superuser_url, shared };
        wait_until("PostgreSQL accepts TLS", || {
            block_on(PgConnection::connect(&server.url("owner", "postgres"))).is_ok()
        });
        server
    }

    fn start(shared: &Shared) {
        let [port] = shared.ports();
        shared.spawn("postgres", "postgres", port, &[]);
        let superuser_url = shared.url("postgres");
        let (ca, data) = (Authority::shared(shared), shared.path("postgres/data"));
        let (certificate, key) = ca.issue("localhost", ServerAuth);

        // Only the superuser may connect without TLS. PostgreSQL accepts a key only if it is
        // private to the server's user.
        let rules = "host all postgres all scram-sha-256\nhostssl all all all scram-sha-256\n";
        for (name, text) in [
            ("server.crt", certificate.as_str()),
            ("server.key", &key),
            ("pg_hba.conf", rules),
            ("postgresql.auto.conf", "ssl = on\n"),
        ] {
            let file = data.join(name);
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
            chown(&file, Some(data.metadata().unwrap().uid()), None).unwrap();
        }

        execute(
            &superuser_url,
            &format!(
                "CREATE ROLE owner LOGIN NOSUPERUSER CREATEROLE PASSWORD '{SECRET}'; SELECT pg_reload_conf()"
            ),
        );
    }

    pub(crate) fn url(&self, user: &str, database: &str) -> String {
        let ([port], ca) = (self.shared.ports(), self.shared.path("ca.pem"));
        let ca = ca.display();
        format!(
            "postgres://{user}:{SECRET}@localhost:{port}/{database}?sslmode=verify-full&sslrootcert={ca}"
        )
    }
}

pub(crate) fn execute(url: &str, sql: &str) {
    block_on(testkit::postgres::execute(url, sql));
}
