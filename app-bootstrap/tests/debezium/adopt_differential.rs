//! When the relay takes over (adopts) an outbox table from Debezium, the same inserts must give the
//! same Kafka records.
//!
//! Each table gets its rows three times: while the connector runs, while nothing publishes, so that
//! the handover reads them from the slot, and through the trigger.

use crate::adopt_fixture::{
    JSON, adopt_command, connector_url, empty_app, execute, router_config, run_expecting_exit,
};
use crate::app::{TestApp, within};
use crate::connect::{CONNECT_LIMIT, Connect, read};
use application_core::debezium::ports::connect::{ConnectorAction, KafkaConnect as _};
use application_core::history::ports::topic_reader::{Offsets, ReadFrom, TopicRecord};

const EXIT_SUCCESS: i32 = 0;

/// Documents that exercise escapes, number formats, nulls, arrays and scalars.
/// `None` is an SQL null.
const DOCUMENTS: [Option<&str>; 17] = [
    Some(r#"{"b": 1, "a": {"nested": [true, false]}}"#),
    None,
    Some(r#"{"s": "a\u0001\u001f\u007f/\\\"é😀\n", "😀": ""}"#),
    Some(
        r#"{"f": 1.50, "g": 12345678.9, "h": 0.00001, "i": 3000000000, "j": 100.0, "k": 10000000.0, "l": -0.001, "m": 0.1234567890123456789}"#,
    ),
    Some(r#"{"n": null, "e": [], "o": {}, "l": [1, null, 2]}"#),
    Some(r#"{"lines": [{"sku": "a", "n": 1}, {"sku": "b", "n": 2}]}"#),
    Some(r#"{"l": [{"a": null}, {"a": "x"}]}"#),
    Some(r#"{"l": [[1], [2]], "k": [[{"a": {"b": 1}}]]}"#),
    Some(r#"{"mixed": [1, 2.5]}"#),
    Some(r#"{"l": [null]}"#),
    Some(r#"{"twice": 1,   "other": 2, "twice": "last"}"#),
    Some("{}"),
    Some("[]"),
    Some(r#""text""#),
    Some("5"),
    Some("null"),
    Some(r#"{"last": true}"#),
];
const NOT_JSON: [Option<&str>; 4] = [Some(""), Some(" \n"), Some("{broken"), Some("plain text")];
/// With expansion and the JSON converter, Debezium's task fails on these.
const ARRAYS: [Option<&str>; 2] = [Some("[1, 2]"), Some(r#"[{"a": 1}]"#)];
/// Record keys that exercise numbers, escapes, spaces, empty and null keys, and UUIDs.
const KEYS: [Option<&str>; 7] = [
    Some("order-1"),
    Some("4711"),
    Some("k\"é😀\u{1f}\t"),
    Some(" padded "),
    Some(""),
    None,
    Some("0b6f4f3c-6a0e-4d5b-9c53-0f2f1c1f7a11"),
];
/// Additional columns, one for each type that the router can place in a header or an envelope.
const COLUMNS: &str = "type text NOT NULL DEFAULT 'Other', created timestamp, created3 timestamp(3) DEFAULT now(), \
    zoned timestamptz DEFAULT now(), zoned3 timestamptz(3), zoned0 timestamptz(0), day date DEFAULT current_date, small smallint DEFAULT 3, \
    number integer, big bigint, flag boolean, code char(4), mood mood, extra json";
/// A value for [`PLACEMENT`], in which `P` stands for `header` or `envelope`.
const EVERY_COLUMN: &str = "type:P:eventType,created:P,created3:P,zoned:P,zoned3:P,zoned0:P,day:P,small:P,number:P,\
    big:P,flag:P,code:P,mood:P,extra:P,id:P:eventId";
const NO_SCHEMAS: (&str, &str) = ("value.converter.schemas.enable", "false");
const EXPAND: (&str, &str) = (".table.expand.json.payload", "true");
const TOMBSTONES: (&str, &str) = (".route.tombstone.on.empty.payload", "true");
const PLACEMENT: &str = ".table.fields.additional.placement";

/// A table and its connector's settings. A property that starts with `.` is the event router's.
struct Case {
    name: &'static str,
    payload_type: &'static str,
    properties: Vec<(&'static str, String)>,
    topics: Vec<String>,
}

/// A record without the parts that differ between any two runs of Debezium.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Comparable {
    headers: Vec<(String, Option<String>)>,
    topic: String,
    partition: Option<i32>,
    key: Option<String>,
    value: Option<String>,
    timestamp: Option<i64>,
}

/// One case for each setting that changes the records. `app` makes the topics' names unique.
fn cases(app: &str) -> Vec<Case> {
    let (headers, envelope) =
        (EVERY_COLUMN.replace('P', "header"), EVERY_COLUMN.replace('P', "envelope"));
    let case = |name: &'static str, payload_type, properties: &[(&'static str, &str)]| {
        let topic = format!("{app}.{name}");
        let route = (".route.topic.replacement", topic.as_str());
        let properties = [&[route], properties].concat();
        Case {
            name,
            payload_type,
            properties: properties.iter().map(|(key, value)| (*key, (*value).to_owned())).collect(),
            topics: vec![topic],
        }
    };

    let json = ("value.converter", JSON);
    let headers_and_envelope = format!("{headers},{envelope}");

    let time_precision_case = |name, mode| {
        case(
            name,
            "jsonb",
            &[
                json,
                ("time.precision.mode", mode),
                (PLACEMENT, &headers_and_envelope),
                (".route.by.field", "type"),
                // Debezium ignores these.
                (".debezium.expand.json.payload", "true"),
                (".table.field.event.payload.id", "type"),
                ("table.whitelist", "public.other"),
                ("value.converter.schema.enable", "false"),
            ],
        )
    };

    vec![
        time_precision_case("time_connect", "connect"),
        time_precision_case("time_iso", "isostring"),
        time_precision_case("time_micros", "microseconds"),
        time_precision_case("time_nanos", "nanoseconds"),
        Case {
            properties: Vec::new(),
            topics: ["Order", "Customer"].map(|kind| format!("outbox.event.{app}-{kind}")).into(),
            ..case("defaults", "jsonb", &[])
        },
        Case {
            // The second value does not match, so it is the topic itself.
            topics: vec![format!("Order.{app}.v1"), format!("{app}-Customer")],
            ..case(
                "regex",
                "text",
                &[
                    (".route.topic.regex", r"(\w+)-(?<kind>O.*)"),
                    (".route.topic.replacement", "${kind}.$1.v1"),
                    (".table.field.event.id", "number"),
                    (".table.field.event.key", "big"),
                    TOMBSTONES,
                ],
            )
        },
        case(
            "headers",
            "json",
            &[(PLACEMENT, &headers), (".table.field.event.timestamp", "created")],
        ),
        case(
            "json_schemas",
            "jsonb",
            &[json, ("key.converter", JSON), ("header.converter", JSON), (PLACEMENT, &headers)],
        ),
        case(
            "json_plain",
            "text",
            &[
                json,
                NO_SCHEMAS,
                TOMBSTONES,
                ("key.converter", JSON),
                ("key.converter.schemas.enable", "false"),
                (".table.field.event.timestamp", "created3"),
            ],
        ),
        case("expand", "text", &[json, NO_SCHEMAS, EXPAND]),
        case("expand_schemas", "jsonb", &[json, EXPAND, TOMBSTONES]),
        case(
            "expand_nulls",
            "json",
            &[json, EXPAND, (".table.json.payload.null.behavior", "optional_bytes")],
        ),
        case(
            "expand_string",
            "jsonb",
            &[EXPAND, (PLACEMENT, "type:envelope,number:envelope,day:envelope")],
        ),
        case("envelope", "jsonb", &[json, (PLACEMENT, &envelope), (".route.by.field", "type")]),
        case(
            "bytes",
            "bytea",
            &[
                ("value.converter", "io.debezium.converters.BinaryDataConverter"),
                (".table.field.event.key", "id"),
            ],
        ),
    ]
}

impl Case {
    fn has_property(&self, key: &str) -> bool {
        self.properties.iter().any(|(other, _)| *other == key)
    }

    fn payloads(&self) -> Vec<Option<&'static str>> {
        let mut payloads = DOCUMENTS.to_vec();
        if matches!(self.payload_type, "text" | "bytea") {
            payloads.extend(NOT_JSON);
        }
        let (expand_property, _) = EXPAND;
        if !self.has_property(expand_property) {
            payloads.extend(ARRAYS);
        } else if self.has_property(PLACEMENT) {
            // An empty array has no schema, so Debezium cannot put it in an envelope.
            payloads.retain(|payload| *payload != Some("[]"));
        }
        payloads
    }

    /// Replaces the table's rows. Every third row has nulls in the optional columns.
    async fn insert(&self, app: &TestApp) {
        let mut connection = app.connect().await;
        execute(&mut connection, &format!("DELETE FROM {}", self.name)).await;

        let payload = match self.payload_type {
            "bytea" => r"convert_to(payload, 'UTF8') || '\x00ff'::bytea".to_owned(),
            other => format!("payload::{other}"),
        };

        // There is one row for each payload (`$1`), and the rows cycle through the seven keys
        // (`$2`). `$3` starts the routing value, and `$4` makes the ids the same in every round.
        let insert = format!(
            "INSERT INTO {} SELECT md5($4 || n)::uuid, $3 || (ARRAY['-Order', '-Customer'])[n % 2 + 1], \
                    $2[n % 7 + 1], {payload}, 'Placed', at, at, zoned, zoned, zoned, day, small, n, big, flag, code, mood, extra \
               FROM unnest($1) WITH ORDINALITY AS given (payload, n) \
              CROSS JOIN LATERAL (SELECT timestamp '2024-01-02 03:04:05.678912' + n * interval '1 s' AS at) AS always \
               LEFT JOIN LATERAL (SELECT timestamptz '2024-01-02 03:04:05+02' + n % 2 * interval '600 ms' AS zoned, \
                                         date '2024-01-02' AS day, -n AS small, n * 3000000000 AS big, n % 2 = 0 AS flag, \
                                         'ab' AS code, 'glad'::mood AS mood, json '{{ \"x\" : \"q\\\"\" }}' AS extra \
                                   WHERE n % 3 > 0) AS sometimes ON true",
            self.name
        );
        let insert =
            sqlx::query(sqlx::AssertSqlSafe(insert)).bind(self.payloads()).bind(KEYS.to_vec());
        insert.bind(&app.topic).bind(self.name).execute(&mut connection).await.unwrap();
    }

    /// The records after `offsets`, once all rows have arrived. Advances `offsets`.
    async fn records(&self, app: &TestApp, offsets: &mut Vec<Offsets>) -> Vec<Comparable> {
        offsets.resize(self.topics.len(), Offsets::new());
        let mut found = Vec::new();
        within(CONNECT_LIMIT, &format!("the records of {}", self.name), async || {
            for (topic, offsets) in self.topics.iter().zip(offsets.iter_mut()) {
                for record in read(app, topic, ReadFrom::Offsets(offsets.clone())).await {
                    offsets.insert(record.partition, record.offset + 1);
                    found.push(self.comparable(topic, record));
                }
            }
            (found.len() >= self.payloads().len()).then_some(())
        })
        .await;
        found.sort();
        found
    }

    fn comparable(&self, topic: &str, record: TopicRecord) -> Comparable {
        let text = |bytes: Vec<u8>| bytes.escape_ascii().to_string();
        let headers =
            record.headers.into_iter().filter(|(name, _)| !name.starts_with("__debezium."));

        Comparable {
            headers: headers.map(|(name, value)| (name, value.map(text))).collect(),
            topic: topic.to_owned(),
            // Kafka's producer puts a record without a key on any partition.
            partition: record.key.as_ref().map(|_| record.partition),
            key: record.key.map(text),
            value: record.value.map(text),
            timestamp: record
                .timestamp
                .filter(|_| self.has_property(".table.field.event.timestamp")),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adopted_tables_publish_the_same_records_as_debezium() {
    let app = empty_app().await;
    let connect = Connect::new(&app).await;
    let mut database = app.connect().await;
    let cases = cases(&app.topic);
    let connector = |case: &Case| format!("{}_{}", app.topic, case.name);
    execute(&mut database, "CREATE TYPE mood AS ENUM ('glad', 'sad')").await;

    // Round 1: Debezium publishes the rows, which gives the expected records.
    let mut starts = Vec::new();
    for case in &cases {
        let (table, payload, name) = (case.name, case.payload_type, connector(case));
        let create = format!(
            "CREATE TABLE {table} (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregatetype varchar(255) NOT NULL, \
             aggregateid varchar(255), payload {payload}, {COLUMNS}); CREATE PUBLICATION {name} FOR TABLE {table}"
        );
        execute(&mut database, &create).await;

        let properties: Vec<_> =
            case.properties.iter().map(|(key, value)| (*key, value.as_str())).collect();
        let (config, app, connect) =
            (router_config(&app, &name, table, &properties), &app, &connect);
        starts.push(async move {
            for topic in &case.topics {
                app.create_topic(topic, 3).await;
            }
            connect.start(&name, &config).await;
        });
    }

    futures_util::future::join_all(starts).await;
    // Each new connector rebalances the worker, so the rows wait until all of them stream.
    for case in &cases {
        case.insert(&app).await;
    }

    let mut expected = Vec::new();
    for case in &cases {
        let mut offsets = Vec::new();
        expected.push((case.records(&app, &mut offsets).await, offsets));
        let address = connector_url(&connect, &connector(case));
        app.run(&["adopt", "plan", case.name, "--connector", &address, "--brokers", &app.brokers]);
    }

    app.run(&["migrate"]);
    let _relay = app.serve();
    for case in &cases {
        within(CONNECT_LIMIT, "the connector is asked to stop", async || {
            connect.client.apply(&connector(case), ConnectorAction::Stop).await.ok()
        })
        .await;
    }

    for (case, (debezium, offsets)) in cases.iter().zip(&mut expected) {
        within(CONNECT_LIMIT, "the connector stops", async || {
            connect.client.status(&connector(case)).await.ok()??.is_stopped().then_some(())
        })
        .await;

        // Round 2: the handover reads the rows from the stopped connector's slot.
        case.insert(&app).await;
        run_expecting_exit(EXIT_SUCCESS, &mut adopt_command(&app, &["apply", case.name]));
        assert_same(&case.records(&app, offsets).await, debezium, case.name);

        // Round 3: the trigger queues the rows.
        case.insert(&app).await;
        assert_same(&case.records(&app, offsets).await, debezium, case.name);
    }
}

#[track_caller]
fn assert_same(adopted: &[Comparable], debezium: &[Comparable], case: &str) {
    assert_eq!(adopted.len(), debezium.len(), "{case}");
    for (adopted, debezium) in adopted.iter().zip(debezium) {
        assert_eq!(adopted, debezium, "{case}");
    }
}
