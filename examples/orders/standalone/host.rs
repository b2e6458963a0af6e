//! Tests that the public crates work in an application that also uses sqlx's macros, tokio-postgres
//! and rustls's default crypto provider. `test.sh` runs this in a copy of the example outside the
//! workspace.

use countersign::{Event, Outbox};
use countersign_consumer::testing::{Delivery, TestInbox};
use countersign_consumer::{Error, Received};
use countersign_testing::{appended, prepare_database};
use orders::events::OrderPlaced;
use sqlx::{ConnectOptions as _, PgPool};
use std::time::{Duration, UNIX_EPOCH};

/// The SQLSTATE of a rejected event.
const EVENT_REJECTED: &str = "CS001";

/// An event that violates its contract, whose field is called `id`.
#[derive(serde::Serialize, Event)]
#[event("shop.order.expired")]
struct Renamed {
    order: u32,
}

fn placed() -> OrderPlaced {
    OrderPlaced {
        id: uuid::Uuid::now_v7(),
        customer: "Ada".to_owned(),
        total: 1.into(),
        coupon: None,
        lines: Vec::new(),
        created_at: UNIX_EPOCH.into(),
    }
}

/// The URL of the pool's database, without sqlx's own connection parameters.
fn url(pool: &PgPool) -> String {
    let mut url = pool.connect_options().to_url_lossy();
    url.set_query(None);
    url.into()
}

#[sqlx::test]
async fn counts_an_order_once(pool: PgPool) -> Result<(), Error> {
    prepare_database(&pool, "messaging/contracts").await?;
    let inbox = TestInbox::new(orders::totals::consumer(&pool))?;
    let event = Received::builder(placed()).aggregate("order", "order-1").build()?;
    assert_eq!(inbox.deliver(&event).await?, Delivery::Applied);
    assert_eq!(inbox.deliver(&event).await?, Delivery::Duplicate);
    Ok(())
}

#[sqlx::test]
async fn tokio_postgres_commits_a_row_only_with_its_event(pool: PgPool) -> Result<(), Error> {
    prepare_database(&pool, "messaging/contracts").await?;
    let (mut client, connection) =
        tokio_postgres::connect(&url(&pool), tokio_postgres::NoTls).await?;
    tokio::spawn(connection);

    for (append, expected_sqlstate) in [
        (Outbox::new().statement("1", None, &Renamed { order: 1 }), Some(EVENT_REJECTED)),
        (Outbox::new().statement("2", None, &placed()), None),
    ] {
        let tx = client.transaction().await?;
        tx.execute("INSERT INTO orders VALUES (gen_random_uuid(), 'Ada', 1)", &[]).await?;

        let error = tx.execute(append.sql(), &[&append.parameter()]).await.err();
        assert_eq!(
            error.as_ref().map(|error| error.code().map_or("", |state| state.code())),
            expected_sqlstate
        );

        // After a rejection, PostgreSQL answers the commit with a rollback.
        tx.commit().await?;
    }

    assert_eq!(client.query("TABLE orders", &[]).await?.len(), 1);
    assert_eq!(appended::<OrderPlaced>(&pool).await?.len(), 1);

    Ok(())
}

/// With two crypto providers compiled in, rustls has no default until the application picks one.
#[sqlx::test]
async fn the_relay_starts_with_two_providers_and_leaves_the_choice_to_the_host(
    pool: PgPool,
) -> Result<(), Error> {
    prepare_database(&pool, "messaging/contracts").await?;

    // Copy the example's configuration, with this test's database (whose URL is read from a secret
    // file), broker and topic.
    let secret = std::env::current_dir()?.join("database");
    std::fs::write(&secret, url(&pool))?;

    let profile = std::fs::read_to_string("countersign.toml")?
        .replace("env/DATABASE_URL", &format!("file{}", secret.display()))
        .replace("localhost:9092", &std::env::var("COUNTERSIGN_TEST_KAFKA_BOOTSTRAP")?)
        .replace("shop.events", "shop-events");
    std::fs::write("test.toml", profile)?;

    // The relay stops as soon as it has registered a worker, which proves that it started.
    let until_worker_registered = async {
        let mut poll = tokio::time::interval(Duration::from_millis(100));
        while !matches!(
            sqlx::query("TABLE countersign.outbox_worker").fetch_optional(&pool).await,
            Ok(Some(_))
        ) {
            poll.tick().await;
        }
    };

    tokio::time::timeout(
        Duration::from_secs(120),
        countersign_relay::run("test.toml", until_worker_registered),
    )
    .await??;

    // Installing succeeds only if the relay has not installed a default provider itself.
    assert!(rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok());

    // This would panic if rustls had no provider to use.
    let _ = rustls::ClientConfig::builder();
    Ok(())
}
