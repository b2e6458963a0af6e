//! Every key of a profile: what it takes, what it is when nobody writes it, and what it is for.
//!
//! Invariant: this is the only list. Reading, `config show` and `docs/reference/configuration.md` follow from it.

use super::value::Kind;
use std::time::Duration;

/// One key.
#[derive(Debug)]
pub struct Key {
    /// Its dotted name; `*` stands for a name that the profile gives.
    pub name: &'static str,
    /// What it takes.
    pub kind: Kind,
    /// What it is when nobody writes it.
    pub default: Default,
    /// What it is for, in a sentence.
    pub about: &'static str,
}

/// What a key is when nobody writes it.
#[derive(Debug, Clone, Copy)]
pub enum Default {
    /// It has to be written.
    Required,
    /// It has no value then.
    Nothing,
    /// The same in every environment.
    Is(&'static str),
    /// Other machines, other needs.
    By {
        /// In production.
        production: &'static str,
        /// In development.
        development: &'static str,
    },
}

const fn key(name: &'static str, kind: Kind, default: Default, about: &'static str) -> Key {
    Key {
        name,
        kind,
        default,
        about,
    }
}

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const DAY: u64 = 86_400;

const DECLARED: &str = "[Assumed value](../guides/kafka.md#declared-topic-settings) of this topic setting if the brokers do not report it.";
const CONSUMER_LOGIN: &str = "Overrides `[kafka]` for this subscription.";
const DEAD_LETTER_LOGIN: &str = "Overrides the subscription's Kafka setting of the same name when producing to its dead-letter topic.";

/// The former and the current name of each renamed key. A profile may use either.
///
/// [`KEYS`] and `Profile::settings` keep the former names, because programs and the profile digest depend on them.
pub(super) const RENAMED: [(&str, &str); 3] = [
    ("relay.window-records", "relay.batch-size"),
    ("relay.look-every", "relay.poll-interval"),
    ("retention.keep", "retention.period"),
];

/// The name that messages and the manual use for a key.
pub(super) fn current_name(name: &str) -> &str {
    let renamed = RENAMED.iter().find(|(former, _)| *former == name);
    renamed.map_or(name, |(_, current)| current)
}

/// The table.
#[rustfmt::skip]
pub static KEYS: &[Key] = &[
    key("environment", Kind::Word(&["production", "development"]), Default::Required,
        "`production` requires TLS, secret references instead of literal secrets, and a [qualified build](evidence.md)."),
    key("expected-state", Kind::Word(&["ACTIVE", "DISABLED"]), Default::Is("ACTIVE"),
        "With `DISABLED`, `serve` opens no connections and idles until it is stopped."),
    key("database", Kind::Secret, Default::Required,
        "The PostgreSQL URL of the outbox database."),
    key("contracts", Kind::Path, Default::Is("messaging/contracts"),
        "The directory of contract and schema files that `contracts publish` stores in the database."),
    key("tenants", Kind::Word(&["optional", "required", "forbidden"]), Default::Is("optional"),
        "Whether events carry a [tenant ID](../guides/clients.md#tenants). Takes effect with `contracts publish`."),
    key("runtime-directory", Kind::Path, Default::Nothing,
        "The directory for the Unix sockets that `describe` queries. Defaults to a subdirectory of the system's temporary directory."),

    key("kafka.brokers", Kind::Addresses, Default::Required,
        "The bootstrap servers."),
    key("kafka.mechanism", Kind::Word(&["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "AWS_MSK_IAM"]), Default::Nothing,
        "The [SASL mechanism](../guides/kafka.md#logins). If unset, a username selects SCRAM-SHA-512 and a certificate alone selects mutual TLS."),
    key("kafka.username", Kind::Secret, Default::Nothing,
        "The PLAIN or SCRAM username."),
    key("kafka.password", Kind::Secret, Default::Nothing,
        "The PLAIN or SCRAM password."),
    key("kafka.ca", Kind::Secret, Default::Nothing,
        "PEM CA certificates that verify the brokers. If unset, the system's CAs are used."),
    key("kafka.certificate", Kind::Secret, Default::Nothing,
        "The PEM client certificate for mutual TLS, followed by any intermediates."),
    key("kafka.key", Kind::Secret, Default::Nothing,
        "The client certificate's unencrypted PEM private key."),
    key("kafka.oauth.token-url", Kind::Name(2_048), Default::Nothing,
        "The OAuth token endpoint; https in production."),
    key("kafka.oauth.client-id", Kind::Secret, Default::Nothing,
        "The OAuth client ID."),
    key("kafka.oauth.client-secret", Kind::Secret, Default::Nothing,
        "The OAuth client secret."),
    key("kafka.oauth.scopes", Kind::Names, Default::Nothing,
        "Scopes to request."),
    key("kafka.oauth.extensions", Kind::Names, Default::Nothing,
        "SASL extensions sent to the broker, each as `NAME=VALUE`."),
    key("kafka.aws.region", Kind::Name(64), Default::Nothing,
        "The region of the MSK cluster."),
    key("kafka.aws.role-arn", Kind::Name(2_048), Default::Nothing,
        "An IAM role to assume before logging in to MSK."),
    key("kafka.compression", Kind::Word(&["none", "gzip", "snappy", "lz4", "zstd"]), Default::Is("none"),
        "The compression codec for events and dead letters."),
    key("kafka.timeout", Kind::Span(seconds(1), seconds(120)), Default::Is("10s"),
        "The limit for one broker request. The relay's `request.timeout.ms` is 80% of it, and a batch is resent after three times as long."),
    key("kafka.evidence", Kind::Path, Default::Nothing,
        "A [signed file](../guides/provisioning-evidence.md) in which the cluster's owner attests its identity and settings. Delivery stops while it is invalid or does not match the cluster."),
    key("kafka.evidence-keys", Kind::Names, Default::Nothing,
        "The public keys that are trusted to sign `kafka.evidence`."),

    key("destinations.*.topic", Kind::Name(249), Default::Required,
        "The Kafka topic for this destination."),
    key("destinations.*.format", Kind::Word(&["envelope", "payload", "cloudevents", "cloudevents-structured", "record"]), Default::Nothing,
        "The [wire format](../guides/wire-formats.md) of the records; `envelope` if unset. Takes effect with `contracts publish`."),
    key("destinations.*.key", Kind::Word(&["hash", "aggregate-id"]), Default::Nothing,
        "The [record key](../guides/wire-formats.md#record-keys); `hash` if unset. Takes effect with `contracts publish`, and a change needs a new topic."),
    key("destinations.*.compaction", Kind::Word(&["forbidden", "allowed"]), Default::Nothing,
        "`allowed` accepts a [compacted topic and tombstone contracts](../guides/wire-formats.md#compacted-topics-and-tombstones); `forbidden` if unset."),
    key("destinations.*.minimum-in-sync-replicas", Kind::Count(1, 100), Default::By { production: "2", development: "1" },
        "The lowest acceptable `min.insync.replicas`. The relay does not send to a topic with a lower value."),
    key("destinations.*.record-bytes", Kind::Count(8_192, 64 << 20), Default::Is("1048588"),
        "The maximum record size in bytes. The relay does not send to a topic with a smaller `max.message.bytes`."),
    key("destinations.*.consumer-groups", Kind::Names, Default::Nothing,
        "Kafka groups, besides this profile's subscriptions, that must finish the old partitions before added ones are used."),
    key("destinations.*.declared.min.insync.replicas", Kind::Count(1, 100), Default::Nothing, DECLARED),
    key("destinations.*.declared.unclean.leader.election.enable", Kind::Word(&["false"]), Default::Nothing, DECLARED),
    key("destinations.*.declared.cleanup.policy", Kind::Word(&["delete", "compact", "compact,delete"]), Default::Nothing, DECLARED),
    key("destinations.*.declared.max.message.bytes", Kind::Count(1, 1 << 31), Default::Nothing, DECLARED),
    key("destinations.*.declared.retention.ms", Kind::Count(1, 36_500 * DAY * 1_000), Default::Nothing, DECLARED),

    key("postgres.max-connections", Kind::Count(6, 1_000), Default::Is("16"),
        "Pooled database connections of one `serve` process: a quarter for operators, a quarter for all subscriptions, the rest for the relay."),
    key("postgres.storage", Kind::Word(&["fsync", "durable"]), Default::Is("fsync"),
        "`durable` declares that the storage layer makes commits durable itself, as on Neon; preflight then accepts `fsync` and `full_page_writes` off."),
    key("postgres.truncate", Kind::Word(&["auto", "always", "never"]), Default::Is("auto"),
        "Whether drained queue partitions are truncated; `auto` does so unless the server has a [standby](../guides/postgresql.md#standbys)."),

    key("relay.window-records", Kind::Count(1, 10_000), Default::Is("1000"),
        "The maximum number of events of one partition that are sent and recorded together. 1 disables batching."),
    key("relay.look-every", Kind::Span(Duration::from_millis(1), seconds(60)), Default::Is("4ms"),
        "Setting this makes the relay poll at a fixed interval and send at once. Otherwise it [adapts to the load](../guides/sizing.md#latency-and-polling), and the default applies only to a backlog. Writing the default into a profile therefore changes the behaviour."),
    key("relay.lease", Kind::Span(seconds(1), seconds(600)), Default::Is("5s"),
        "How long an unresponsive relay keeps its partitions before another relay takes over."),

    key("subscriptions.*.destination", Kind::Name(96), Default::Required,
        "The destination whose topic is consumed. Each event is posted to `url`."),
    key("subscriptions.*.contracts", Kind::Contracts, Default::Required,
        "The contracts to deliver. Other events in the topic are ignored."),
    key("subscriptions.*.types", Kind::Names, Default::Nothing,
        "Contracts for [records that name none](../guides/wire-formats.md#records-from-debezium), by event type: each entry is `TYPE=CONTRACT.vN`."),
    key("subscriptions.*.type-header", Kind::Name(255), Default::Nothing,
        "The header that holds such a record's event type; `type` or `eventType` if unset."),
    key("subscriptions.*.default-contract", Kind::Name(255), Default::Nothing,
        "The `CONTRACT.vN` of such records if `types` does not map them."),
    key("subscriptions.*.tombstone-contract", Kind::Name(255), Default::Nothing,
        "The `CONTRACT.vN` of such records if their value is null."),
    key("subscriptions.*.url", Kind::Name(2_048), Default::Required,
        "The webhook URL; https in production."),
    key("subscriptions.*.secret", Kind::Secret, Default::Required,
        "The webhook signing secret: 24 to 64 bytes, base64-encoded."),
    key("subscriptions.*.concurrency", Kind::Count(1, 1_024), Default::Is("32"),
        "Requests in flight per process, each for a different aggregate; see [webhooks](../guides/webhooks.md)."),
    key("subscriptions.*.rate-limit", Kind::Count(1, 1_000_000), Default::Nothing,
        "The maximum number of requests per second for each process."),
    key("subscriptions.*.timeout", Kind::Span(Duration::from_millis(100), seconds(60)), Default::Is("15s"),
        "How long a request waits for its response."),
    key("subscriptions.*.retry-schedule", Kind::Names, Default::Nothing,
        "The delays between attempts after transient failures; by default ten that span 18 hours."),
    key("subscriptions.*.headers", Kind::Secret, Default::Nothing,
        "Extra request headers, one `Name: value` per line."),
    key("subscriptions.*.basic-auth", Kind::Secret, Default::Nothing,
        "`user:password` for Basic authentication."),
    key("subscriptions.*.dead-letter-topic", Kind::Name(249), Default::Nothing,
        "The topic for events that the webhook rejects. If unset, a rejected event is held, along with later events of its aggregate."),
    key("subscriptions.*.kafka.username", Kind::Secret, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.password", Kind::Secret, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.certificate", Kind::Secret, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.key", Kind::Secret, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.oauth.client-id", Kind::Secret, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.oauth.client-secret", Kind::Secret, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.oauth.extensions", Kind::Names, Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.kafka.aws.role-arn", Kind::Name(2_048), Default::Nothing, CONSUMER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.username", Kind::Secret, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.password", Kind::Secret, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.certificate", Kind::Secret, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.key", Kind::Secret, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.oauth.client-id", Kind::Secret, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.oauth.client-secret", Kind::Secret, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.oauth.extensions", Kind::Names, Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-kafka.aws.role-arn", Kind::Name(2_048), Default::Nothing, DEAD_LETTER_LOGIN),
    key("subscriptions.*.dead-letter-declared.min.insync.replicas", Kind::Count(1, 100), Default::Nothing, DECLARED),
    key("subscriptions.*.dead-letter-declared.unclean.leader.election.enable", Kind::Word(&["false"]), Default::Nothing, DECLARED),
    key("subscriptions.*.dead-letter-declared.cleanup.policy", Kind::Word(&["delete"]), Default::Nothing, DECLARED),
    key("subscriptions.*.dead-letter-declared.max.message.bytes", Kind::Count(1, 1 << 31), Default::Nothing, DECLARED),
    key("subscriptions.*.dead-letter-declared.retention.ms", Kind::Count(1, 36_500 * DAY * 1_000), Default::Nothing, DECLARED),

    key("retention.keep", Kind::Span(seconds(60), seconds(3650 * DAY)), Default::Is("30d"),
        "How long an event is kept after it was delivered or otherwise resolved. Unresolved events and those under a legal hold are kept longer."),

    key("backlog.maximum-events", Kind::Count(1, 1_000_000_000_000), Default::Is("1000000"),
        "The number of unresolved events above which health checks report a backlog."),
    key("backlog.maximum-age", Kind::Span(seconds(1), seconds(3650 * DAY)), Default::Is("15m"),
        "The age of the oldest unresolved event above which health checks report a backlog."),
    key("backlog.maximum-growth", Kind::Count(1, 1_000_000_000_000), Default::Nothing,
        "The growth in unresolved events per second above which health checks report a backlog."),
    key("backlog.maximum-bytes", Kind::Count(1, 1 << 60), Default::Nothing,
        "The size of the outbox tables, in bytes, above which health checks report a backlog."),

    key("nats.bundle", Kind::Path, Default::Nothing,
        "The directory of the locked bundle whose [operations](../guides/nats-operations.md) are run. Required in `[nats]`."),
    key("nats.application", Kind::Name(1_000), Default::Nothing,
        "The application's ID or directory, if several in the bundle have something to run."),
    key("nats.servers", Kind::Names, Default::Nothing,
        "The NATS server URLs; `tls://` in production. Required in `[nats]`."),
    key("nats.credentials-file", Kind::Path, Default::Nothing,
        "A NATS credentials file with a user JWT and its seed."),
    key("nats.nkey-file", Kind::Path, Default::Nothing,
        "A file with an NKey user seed."),
    key("nats.user", Kind::Name(256), Default::Nothing,
        "The NATS user name."),
    key("nats.password", Kind::Secret, Default::Nothing,
        "The password of `nats.user`."),
    key("nats.ca-file", Kind::Path, Default::Nothing,
        "PEM CA certificates that verify the servers. If unset, the system's CAs are used."),
    key("nats.certificate-file", Kind::Path, Default::Nothing,
        "The PEM client certificate for mutual TLS."),
    key("nats.key-file", Kind::Path, Default::Nothing,
        "The client certificate's PEM private key."),
    key("nats.tls-first", Kind::Word(&["true", "false"]), Default::Nothing,
        "Whether the servers use `handshake_first`. Defaults to false."),
    key("nats.domain", Kind::Name(128), Default::Nothing,
        "The JetStream domain."),
    key("nats.inbox-prefix", Kind::Name(200), Default::Nothing,
        "The prefix of reply subjects. Defaults to `_INBOX`."),
    key("nats.evidence", Kind::Path, Default::Nothing,
        "A signed file that attests who may publish results and replies. In production, operations that receive either are refused without it."),
    key("nats.evidence-keys", Kind::Names, Default::Nothing,
        "The public keys that are trusted to sign `nats.evidence`."),
    key("nats.state-file", Kind::Path, Default::Nothing,
        "The SQLite file that holds operations. Defaults to `operations.db` beside the profile."),
    key("nats.database", Kind::Secret, Default::Nothing,
        "A PostgreSQL URL that replaces `nats.state-file`, for executors on several machines. Its user needs the `countersign_executor` role."),
    key("nats.retention", Kind::Span(seconds(60), seconds(3650 * DAY)), Default::Nothing,
        "How long a settled operation and its idempotency key are kept. Defaults to 7 days."),
    key("nats.principal", Kind::Name(200), Default::Nothing,
        "The principal that starts operations; idempotency keys are unique per principal. Defaults to `countersign`."),
    key("nats.peer", Kind::Name(128), Default::Nothing,
        "The application's own peer ID, which `includeSender: false` leaves out. Defaults to `countersign`."),
    key("nats.revoked", Kind::Names, Default::Nothing,
        "Peers and principals that are no longer authorized. Their open branches are revoked."),
    key("nats.groups.*.peers", Kind::Names, Default::Required,
        "The peers of this group or scope."),
    key("cdc.connect-url", Kind::Name(2_000), Default::Nothing,
        "The REST URL of the Kafka Connect cluster that runs [CDC](../guides/cdc.md). Must be `https` in production."),
    key("cdc.connect-auth", Kind::Secret, Default::Nothing,
        "`user:password` for Basic authentication to Kafka Connect."),
    key("cdc.properties", Kind::Secret, Default::Nothing,
        "The connector's [database and Kafka logins](../guides/cdc.md#connector-properties), one `key=value` per line. `serve` does not need it."),
    key("cdc.name", Kind::Name(40), Default::Is("countersign"),
        "The start of connector, slot and publication names: `a-z`, `0-9` and `_`."),
    key("cdc.heartbeat-topic", Kind::Name(249), Default::Nothing,
        "The topic for Debezium's heartbeats. Defaults to `NAME.heartbeat`."),
    key("cdc.shadow-topic", Kind::Name(249), Default::Nothing,
        "The topic of the shadow connector. Defaults to `NAME.shadow`."),
    key("cdc.ordered-contracts", Kind::Word(&["refuse", "allow"]), Default::Is("refuse"),
        "Whether CDC may publish ordered contracts, in commit order."),
    key("cdc.unvalidated-payloads", Kind::Word(&["refuse", "allow"]), Default::Is("refuse"),
        "Whether an append without `schema_sha256` is accepted under CDC, and published without validation."),
    key("cdc.other-slots", Kind::Word(&["refuse", "allow"]), Default::Is("refuse"),
        "Whether a connector may be created while [other logical slots](../guides/cdc.md#heartbeats) exist in the database."),
    key("cdc.maximum-lag", Kind::Span(seconds(1), seconds(DAY)), Default::Is("2m"),
        "The age of an unconfirmed event, or of the connector's committed offset, above which CDC is not ready."),
    key("cdc.maximum-retained-wal", Kind::Count(1, 1 << 60), Default::Is("4294967296"),
        "The WAL retained by a connector's slot, in bytes, above which CDC is not ready. Keep it below `max_slot_wal_keep_size`."),

    key("metrics.listen", Kind::Address, Default::Nothing,
        "The address for `/metrics`, `/readyz` and `/livez`, served over HTTP without authentication. Disabled if unset."),

    key("operators.listen", Kind::Address, Default::Nothing,
        "The address for the operator API and console. In production it must be a loopback address behind a TLS proxy. Disabled if unset."),
    key("operators.database", Kind::Secret, Default::Nothing,
        "The PostgreSQL URL for a user with the `countersign_operator` role. Defaults to `database`."),
    key("operators.issuer", Kind::Name(1_000), Default::Nothing,
        "The required `iss` claim of operator tokens. Optional in development, where `serve` then prints a generated token."),
    key("operators.audience", Kind::Name(1_000), Default::Is("countersign"),
        "The required `aud` claim of operator tokens."),
    key("operators.keys", Kind::Name(4_000), Default::Nothing,
        "The issuer's public keys (JWKS): a file, or an `https` URL."),
    key("operators.roles-claim", Kind::Name(200), Default::Is("roles"),
        "The token claim that lists roles: its name, or a dotted path such as `realm_access.roles`."),
    key("operators.roles.*.permissions", Kind::Names, Default::Required,
        "Permissions granted by this role; see [operators](../guides/operators.md)."),
    key("operators.roles.*.destinations", Kind::Names, Default::Nothing,
        "Limits the role to these destinations. Defaults to all destinations."),
    key("operators.roles.*.tenants", Kind::Names, Default::Nothing,
        "Limits the role to these tenants. Defaults to all tenants."),
];
