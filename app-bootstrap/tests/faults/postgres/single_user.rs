//! A database owner who cannot create the `countersign_*` roles can still install, upgrade, serve
//! and operate the outbox, as a single-user installation. It gets the usual migrations and
//! functions, and other users get no access.

use super::migrate::apply_files;
use super::{
    app_on, append_numbered, create_database, create_user, dump_and_restore, execute, value,
};
use crate::app::TestApp;
use crate::server::Server;
use std::time::Duration;
use testkit::service::billing::{await_row_count, run_audited};
use testkit::service::receiver::Receiver;
use testkit::service::second_operator::approve_erasure;

/// The checksums of the applied migrations, and the functions' sources.
const DEFINITIONS: &str = "
    SELECT md5(string_agg(line, '' ORDER BY line COLLATE \"C\")) FROM (
        SELECT version || encode(checksum, 'hex') FROM countersign.migration UNION ALL
        SELECT proname || prosrc FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace) AS lines (line)";

/// The number of migration files in the first release.
const FIRST_RELEASE_FILES: usize = 9;

/// A digest that covers the privileges of the roles and of PUBLIC.
const PRIVILEGES: &str = "SELECT catalog_digest FROM countersign.installation";

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_owner_installs_upgrades_serves_and_operates() {
    let mut server = Server::start("postgres", &[]);
    // The reference is an ordinary installation on the shared server, which has the roles.
    let usual = TestApp::migrated().await;
    let definitions = value(&usual.url, DEFINITIONS).await;
    let mut app = app_on(&mut server).await;
    let admin = app.url.clone();
    let owner = create_user(&admin, "plain", "").await;
    execute(&admin, &format!("ALTER DATABASE {} OWNER TO plain", app.topic)).await;

    // The owner gets two more databases: one installed by the SQL script, and one with the first
    // release's schema, moved here without its privileges.
    create_database(&admin, "script", "OWNER plain").await;
    let scripted = format!("{owner}_script");
    execute(&scripted, &app.run(&["migrate", "--sql"])).await;
    let released = create_database(&usual.url, "released", "").await;
    apply_files(&released, FIRST_RELEASE_FILES).await;
    create_database(&admin, "upgrade", "OWNER plain").await;

    let upgraded = format!("{owner}_upgrade");
    dump_and_restore(&released, &upgraded, &["--no-acl", "--no-owner"]);

    // `migrate` changes the old schema, and the empty database only on its first run. Without
    // changes, it prints one line.
    for (url, has_changes) in
        [(&scripted, false), (&upgraded, true), (&owner, true), (&owner, false)]
    {
        app.url.clone_from(url);
        let output = app.run(&["migrate"]);
        assert!(output.contains("single-user") && !output.contains("Grant"), "{output}");
        assert_eq!(output.lines().count() > 1, has_changes, "{output}");
        assert_eq!(value(url, DEFINITIONS).await, definitions);
    }

    let receiver = Receiver::start(Duration::ZERO);
    receiver.subscribe(&app, "billing", "");
    app.run(&["contracts", "publish"]);

    // The test's server may lack durable commits, so the exit code says nothing. `preflight` marks
    // a warning with `?`.
    let preflight = |app: &TestApp| String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    let report = preflight(&app);
    assert!(
        report.contains("? database roles: single-user installation")
            && report.contains("  schema: ok"),
        "{report}"
    );
    assert!(!report.contains("lacks a role"), "{report}");

    // The one user can deliver five events of the aggregate `numbered` to a webhook, and erase
    // them.
    let relay = app.serve_fast();
    append_numbered(&owner, 1, 5).await;
    receiver.accepts(5).await;
    run_audited(&app, "events erase --aggregate numbered --key erasure-1");
    approve_erasure(&app, "erasure-1").await;
    run_audited(&app, "erasures apply erasure-1 --discard-undelivered");
    await_row_count(&app, "outbox_event", 0).await;
    assert_eq!(relay.warnings(), "");

    // Other users of the server get no access.
    let stranger = create_user(&admin, "stranger", "").await;
    let usage = "has_schema_privilege('countersign', 'USAGE')";
    assert_eq!(value(&stranger, usage).await, "false");

    // Roles that are created later get the usual privileges.
    for role in ["business", "relay", "consumer", "operator", "reader", "session", "executor"] {
        execute(&admin, &format!("CREATE ROLE countersign_{role}")).await;
    }
    assert!(preflight(&app).contains("? schema"));
    assert!(app.run(&["migrate"]).contains("Grant these roles"));
    assert_eq!(value(&owner, PRIVILEGES).await, value(&usual.url, PRIVILEGES).await);
    assert!(!preflight(&app).contains("single-user"));
}
