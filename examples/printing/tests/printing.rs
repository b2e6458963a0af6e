//! The print service on PostgreSQL, through its HTTP endpoint.

use countersign_sessions::{Authenticator, Error, PATH, Principal, Service};
use inbound_operator_http::Caller;
use outbound_persistence_postgres::PostgresStore;
use serde_json::{Value, json};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Executor as _, PgPool};
use std::time::Duration;
use tokio::time::{interval, timeout};

#[tokio::test]
async fn prints_a_retried_command_once() -> Result<(), Error> {
    let options: PgConnectOptions = testkit::postgres::server().parse()?;
    let database = testkit::unique_name("printing");
    testkit::postgres::create_empty(&database).await;
    let options = options.database(&database);
    PostgresStore::new(options.clone(), 1).migrate().await?;
    let pool = PgPool::connect_with(options).await?;
    pool.execute(printing::SCHEMA).await?;

    let tray = tempfile::tempdir()?;
    let service = Service::with_pool(&pool).actor(printing::printer(tray.path())).build()?;
    let authenticator = Authenticator::for_one("token", Principal::with_roles("ada".parse()?, []));
    let server = service.listen(([127, 0, 0, 1], 0).into(), authenticator).await?;
    let caller =
        Caller::There { server: format!("http://{}", server.address()), token: "token".into() };
    let call = async |kind: &str, mut data: Value| {
        data["session_id"] = json!("job-1");
        let message = json!({
            "specversion": "1.0", "id": "1", "source": "urn:test", "type": format!("dasp.v1.{kind}"),
            "datacontenttype": "application/json", "requestid": "1", "data": data,
        });
        caller.act(PATH, "1", &message).await.expect("a reply")["data"].take()
    };

    let profile = json!({ "id": "https://example.org/printing", "version": "1" });
    call("session.open", json!({ "actor_id": "printer", "profile": profile })).await;
    for command in [
        json!({ "command_id": "c1", "name": "add_page", "input": { "text": "Hello" } }),
        json!({ "command_id": "c2", "name": "print", "input": {} }),
    ] {
        for disposition in ["accepted", "duplicate"] {
            assert_eq!(call("command", command.clone()).await["disposition"], disposition);
        }
    }

    let printed = async {
        let mut poll = interval(Duration::from_millis(100));
        while call("outcome.read", json!({ "command_id": "c2" })).await["state"] != "settled" {
            poll.tick().await;
        }
    };
    timeout(Duration::from_secs(60), service.run(printed)).await?;

    assert_eq!(call("view.read", json!({})).await["state"], json!({ "pages": 1, "copies": 1 }));
    assert_eq!(std::fs::read_to_string(tray.path().join("copy-c2.txt"))?, "Hello");
    assert_eq!(std::fs::read_dir(tray.path())?.count(), 1);

    testkit::postgres::drop_database(&database).await;
    Ok(())
}
