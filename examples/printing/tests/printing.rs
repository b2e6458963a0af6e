//! The print service on PostgreSQL, through its HTTP endpoint.

use countersign_sessions::client::{Client, Profile, Status};
use countersign_sessions::{Authenticator, Error, Principal, Service};
use countersign_testing::prepare_database;
use serde_json::json;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Executor as _, PgPool};
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn prints_a_retried_command_once() -> Result<(), Error> {
    let server: PgConnectOptions = testkit::postgres::server().parse()?;
    let database = testkit::unique_name("printing");
    testkit::postgres::create_empty(&database).await;
    let pool = PgPool::connect_with(server.database(&database)).await?;
    let no_contracts = tempfile::tempdir()?;
    prepare_database(&pool, no_contracts.path()).await?;
    pool.execute(printing::SCHEMA).await?;

    let tray = tempfile::tempdir()?;
    let service = Service::with_pool(&pool).actor(printing::printer(tray.path())).build()?;
    let authenticator = Authenticator::for_one("token", Principal::with_roles("ada".parse()?, []));
    let server = service.listen(([127, 0, 0, 1], 0).into(), authenticator).await?;

    let url = format!("http://{}", server.address());
    let client = Client::new(&url, &service.source().await?, || "token".to_owned())?;
    let profile = Profile::new("printer", "https://example.org/printing", "1");
    let mut job = client.session("job-1", profile);

    for (id, name, input) in
        [("c1", "add_page", json!({ "text": "Hello" })), ("c2", "print", json!({}))]
    {
        for is_duplicate in [false, true] {
            assert_eq!(job.submit(id, name, input.clone()).await?.is_duplicate, is_duplicate);
        }
    }

    let printed = async {
        assert_eq!(job.outcome("c2").await.expect("an outcome").status, Status::Completed);
    };
    timeout(Duration::from_secs(60), service.run(printed)).await?;

    assert_eq!(job.view().await?.state, json!({ "pages": 1, "copies": 1 }));
    assert_eq!(std::fs::read_to_string(tray.path().join("copy-c2.txt"))?, "Hello");
    assert_eq!(std::fs::read_dir(tray.path())?.count(), 1);

    testkit::postgres::drop_database(&database).await;
    Ok(())
}
