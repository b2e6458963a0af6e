//! The Rust consumer reads the records of Debezium's outbox event router, with each converter.

use crate::app::{TestApp, within};
use crate::connect::{CONNECT_LIMIT, Connect, records, source_config};
use countersign::{Contract, Event};
use countersign_consumer::{Configuration, Connection, Consumer, Mapping, Received};
use serde::{Deserialize, Serialize};
use sqlx::{AssertSqlSafe, Executor as _, PgPool};

const STRING: &str = "org.apache.kafka.connect.storage.StringConverter";
const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";

/// The settings of one connector.
struct Router {
    table: &'static str,
    converter: &'static str,
    /// Its `schemas.enable`.
    schemas: &'static str,
    /// Its `table.expand.json.payload`.
    expand: &'static str,
}

/// All write to one topic, so every event arrives once per connector of its table.
const CONNECTORS: [Router; 5] = [
    Router { table: "text", converter: STRING, schemas: "false", expand: "false" },
    Router { table: "text", converter: JSON, schemas: "false", expand: "false" },
    Router { table: "text", converter: JSON, schemas: "true", expand: "false" },
    Router { table: "expanded", converter: JSON, schemas: "false", expand: "true" },
    Router { table: "expanded", converter: JSON, schemas: "true", expand: "true" },
];

#[derive(Serialize, Deserialize)]
struct Booked {
    patient: String,
}

#[derive(Serialize, Deserialize)]
struct Erased {}

impl Event for Booked {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract =
            Contract::new("clinic.booked", 2, r#"{"required": ["patient"]}"#);
        &CONTRACT
    }
}

impl Event for Erased {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("clinic.erased", 1, r#"{"type": "object"}"#);
        &CONTRACT
    }
}

async fn insert_effect(
    mut tx: countersign_consumer::Transaction,
    effect: String,
) -> Result<countersign_consumer::Transaction, countersign_consumer::Error> {
    sqlx::query("INSERT INTO effect VALUES ($1)").bind(effect).execute(&mut *tx).await?;
    Ok(tx)
}

/// Each table gets a booking, a row of an unmapped type and a null payload, which counts as a
/// tombstone. The copies from different converters must be recognized as duplicates, so each table
/// has two effects and no record is held.
#[tokio::test(flavor = "multi_thread")]
async fn applies_each_routed_event_once_whatever_the_converter() {
    let app = TestApp::ready().await;
    let pool = PgPool::connect(&app.url).await.unwrap();
    let tables = "CREATE TABLE outbox_text (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregatetype text DEFAULT 'appointment', \
                                            aggregateid text, type text, payload jsonb); \
                  CREATE TABLE outbox_expanded (LIKE outbox_text INCLUDING ALL); CREATE TABLE effect (what text)";
    pool.execute(tables).await.unwrap();

    let connect = Connect::new(&app).await;
    for (number, Router { table, converter, schemas, expand }) in CONNECTORS.into_iter().enumerate()
    {
        let name = format!("{}_{number}", app.topic);
        let mut config = source_config(&app, &name);
        let table = format!("public.outbox_{table}");

        let router = [
            ("table.include.list", table.as_str()),
            ("publication.autocreate.mode", "filtered"),
            ("transforms", "outbox"),
            ("transforms.outbox.type", "io.debezium.transforms.outbox.EventRouter"),
            ("transforms.outbox.route.topic.replacement", &app.topic),
            ("transforms.outbox.table.fields.additional.placement", "type:header:eventType"),
            ("transforms.outbox.table.expand.json.payload", expand),
            ("key.converter", converter),
            ("key.converter.schemas.enable", schemas),
            ("value.converter", converter),
            ("value.converter.schemas.enable", schemas),
        ];
        config.0.extend(router.map(|(key, value)| (key.to_owned(), value.to_owned())));
        connect.start(&name, &config).await;
    }

    for table in ["text", "expanded"] {
        let insert = format!(
            r#"INSERT INTO outbox_{table} (aggregateid, type, payload)
               VALUES ('{table}-1', 'Booked', '{{"patient": "Zoë \"Z\""}}'), ('{table}-1', 'Unmapped', '{{"n": 1}}'),
                      ('{table}-1', 'Booked', NULL)"#
        );
        pool.execute(AssertSqlSafe(insert)).await.unwrap();
    }
    let written = records(&app, &app.topic, 3 * CONNECTORS.len()).await.len();

    let mapping =
        Mapping::default().event_type("Booked", "clinic.booked.v2").tombstones("clinic.erased");
    let brokers: Vec<_> = app.brokers.split(',').collect();
    let consumer = Consumer::new("clinic", &pool)
        .mapping(mapping)
        .on(|tx, booked: Received<Booked>| {
            insert_effect(
                tx,
                format!("{} booked {}", booked.event.aggregate.id(), booked.payload.patient),
            )
        })
        .on(|tx, erased: Received<Erased>| {
            insert_effect(
                tx,
                format!("{} erased {}", erased.event.aggregate.id(), erased.event.is_tombstone()),
            )
        })
        .subscribe(Configuration::new(Connection::plaintext(&brokers), &app.topic))
        .unwrap();

    let consumed = within(CONNECT_LIMIT, "every record is consumed", async || {
        let query = sqlx::query_scalar(
            "SELECT coalesce(sum(next_offset), 0)::bigint FROM countersign.inbox_partition",
        );
        let consumed: i64 = query.fetch_one(&pool).await.unwrap();
        (usize::try_from(consumed) == Ok(written)).then_some(())
    });
    consumer.run(consumed).await.unwrap();

    let outcome = "SELECT what FROM effect UNION ALL SELECT concat('held: ', reason) FROM countersign.inbox_hold ORDER BY 1";
    let outcome: Vec<String> = sqlx::query_scalar(outcome).fetch_all(&pool).await.unwrap();
    assert_eq!(
        outcome,
        [
            "expanded-1 booked Zoë \"Z\"",
            "expanded-1 erased true",
            "text-1 booked Zoë \"Z\"",
            "text-1 erased true"
        ]
    );
}
