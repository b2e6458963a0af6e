//! Runs the HTTP server, the relay and the consumer until Ctrl-C, or until one of them fails.

use countersign_consumer::{Configuration, Connection, Error};

#[tokio::main]
async fn main() -> Result<(), Error> {
    tracing_subscriber::fmt().init();
    let pool = sqlx::PgPool::connect(&setting("DATABASE_URL")?).await?;
    let kafka = Connection::plaintext(&[&setting("KAFKA_BROKER")?]);
    let consumer =
        orders::totals::consumer(&pool).subscribe(Configuration::new(kafka, "shop.events"))?;

    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    let server = axum::serve(listener, orders::service(pool)).with_graceful_shutdown(stop());
    tokio::try_join!(
        async { server.await.map_err(Error::from) },
        async { Ok(countersign_relay::run("countersign.toml", stop()).await?) },
        async { Ok(consumer.run(stop()).await?) },
    )?;
    Ok(())
}

fn setting(name: &str) -> Result<String, String> {
    std::env::var(name).map_err(|error| format!("{name}: {error}"))
}

async fn stop() {
    let _ = tokio::signal::ctrl_c().await;
}
