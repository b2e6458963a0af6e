//! `preflight` and `migrate` reject an unsupported PostgreSQL version or encoding before they
//! change anything. `preflight` also fails if commits can be lost, and warns of risky settings in
//! lines marked `?`.

use super::{app_on, assert_fails, create_database, execute, value};
use crate::app::TestApp;
use crate::server::Server;

async fn assert_rejected_untouched(app: &TestApp, reason: &str) {
    assert_fails(app, &["migrate"], reason);
    assert_fails(app, &["preflight"], reason);
    assert_eq!(value(&app.url, "to_regnamespace('countersign') IS NULL").await, "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_postgresql_15_before_any_change() {
    let mut server = Server::start("postgres@15", &[]);
    let app = app_on(&mut server).await;
    assert_rejected_untouched(&app, "PostgreSQL 15 is not supported").await;
    assert_eq!(value(&app.url, "to_regrole('countersign_relay') IS NULL").await, "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_other_encodings_before_any_change() {
    let mut app = TestApp::new().await;
    for encoding in ["LATIN1", "SQL_ASCII"] {
        let options = format!("TEMPLATE template0 LOCALE 'C' ENCODING '{encoding}'");
        app.url = create_database(&app.url, &encoding.to_lowercase(), &options).await;
        assert_rejected_untouched(&app, &format!("encoding {encoding} is not supported")).await;
    }
}

/// `postgres.storage = "durable"` declares that the storage keeps writes without `fsync`. It does
/// not excuse `synchronous_commit = off`, which acknowledges a commit before it is written.
#[tokio::test(flavor = "multi_thread")]
async fn accepts_fsync_off_on_storage_declared_durable() {
    let mut server = Server::start("postgres", &["-c", "fsync=off", "-c", "full_page_writes=off"]);
    let app = app_on(&mut server).await;
    app.prepare();
    assert_fails(&app, &["preflight"], "postgres.storage");
    app.edit("[kafka]", "[postgres]\nstorage = \"durable\"\n[kafka]");
    app.run(&["preflight"]);
    execute(&app.url, "ALTER ROLE postgres SET synchronous_commit = off").await;
    assert_fails(&app, &["preflight"], "commits can be lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_about_short_retention_and_missing_production_safeguards() {
    let app = TestApp::ready().await;
    assert!(!app.run(&["preflight"]).contains("? "));
    app.edit("[kafka]", "[retention]\nperiod = \"1h\"\n[kafka]");
    let report = app.run(&["preflight"]);
    assert!(report.contains("? retention.period: \"1h\" is shorter"), "{report}");

    app.edit("\"development\"", "\"production\"");
    app.edit("[kafka]", "[kafka]\nusername = \"secret://env/UNSET\"\npassword = \"secret://env/UNSET\"\nca = \"secret://env/UNSET\"");
    assert_fails(&app, &["preflight"], "? operators.listen: not set");
    assert_fails(&app, &["preflight"], "? kafka.evidence: not set");
}
