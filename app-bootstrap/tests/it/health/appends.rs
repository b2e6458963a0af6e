//! `/readyz/append` fails while appends would fail, even if the relay itself is ready.

use super::enable_metrics;
use crate::app::{TestApp, eventually, get};
use sqlx::{AssertSqlSafe, Executor as _};

#[tokio::test(flavor = "multi_thread")]
async fn is_not_ready_without_contracts_or_while_read_only() {
    let app = TestApp::migrated().await;
    let address = enable_metrics(&app);
    let _relay = app.serve_fast();

    let await_response = async |page: &str, status: &str, code: &str| {
        eventually(&format!("{page} answers {status} {code}"), async || {
            let answer = get(&address, page)?;
            (answer.starts_with(&format!("HTTP/1.0 {status}")) && answer.contains(code))
                .then_some(())
        })
        .await;
    };
    await_response("/readyz/append", "503", "NOTHING_PUBLISHED").await;
    app.run(&["contracts", "publish"]);
    await_response("/readyz/append", "200", "").await;

    let mut session = app.connect().await;
    let set = |value: &str| {
        let database = &app.topic;
        AssertSqlSafe(format!(
            "ALTER DATABASE {database} SET default_transaction_read_only = {value}"
        ))
    };

    session.execute(set("on")).await.unwrap();
    await_response("/readyz/append", "503", "DATABASE_READ_ONLY").await;
    await_response("/readyz/relay", "200", "").await;
    let preflight = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    assert!(preflight.contains("! appends: default_transaction_read_only is on"), "{preflight}");

    session.execute(set("DEFAULT")).await.unwrap();
    await_response("/readyz/append", "200", "").await;
}
