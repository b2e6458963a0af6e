//! `/readyz/append` under conditions that fail appends and leave the relay working.

use super::watch;
use crate::scene::{Scene, eventually, get};
use sqlx::{AssertSqlSafe, Executor as _};

#[tokio::test(flavor = "multi_thread")]
async fn is_not_ready_without_contracts_or_while_read_only() {
    let scene = Scene::migrated().await;
    let address = watch(&scene);
    let _relay = scene.serve_fast();
    let answers = async |page: &str, status: &str, code: &str| {
        eventually(&format!("{page} answers {status} {code}"), async || {
            let answer = get(&address, page)?;
            (answer.starts_with(&format!("HTTP/1.0 {status}")) && answer.contains(code))
                .then_some(())
        })
        .await;
    };
    answers("/readyz/append", "503", "NOTHING_PUBLISHED").await;
    scene.run(&["contracts", "publish"]);
    answers("/readyz/append", "200", "").await;

    let mut session = scene.connect().await;
    let set = |value: &str| {
        let database = &scene.topic;
        AssertSqlSafe(format!(
            "ALTER DATABASE {database} SET default_transaction_read_only = {value}"
        ))
    };
    session.execute(set("on")).await.unwrap();
    answers("/readyz/append", "503", "DATABASE_READ_ONLY").await;
    answers("/readyz/relay", "200", "").await;
    let preflight = String::from_utf8(scene.output(&["preflight"]).stdout).unwrap();
    assert!(
        preflight.contains("! appends: default_transaction_read_only is on"),
        "{preflight}"
    );

    session.execute(set("DEFAULT")).await.unwrap();
    answers("/readyz/append", "200", "").await;
}
