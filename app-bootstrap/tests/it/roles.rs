//! A user with only one database role can run the commands that the manual gives that role.

use crate::app::TestApp;
use crate::inbox::topics::fixture::{Billing, REASON, await_row_count};
use crate::status::await_status_problems;
use crate::wire::{append, sql};
use sqlx::{Connection as _, Executor as _, PgConnection};

/// A name in a payload, which no read-only command may print.
const PRIVATE: &str = "Lovelace";

const READ_ONLY_COMMANDS: [&str; 19] = [
    "status",
    "outbox status",
    "events list",
    "events show sent",
    "events show failed",
    "events show parked",
    "events history --aggregate b",
    "aggregates list",
    "scheduled list",
    "subscriptions list",
    "inbox list",
    "inbox list --retrying",
    "bulk list",
    "replay list",
    "erasures list",
    "reconciliation status",
    "reconciliation list",
    "audit list",
    "events causes",
];

/// Creates a user with one role, and returns its URL.
async fn user(app: &TestApp, role: &str) -> String {
    let name = format!("{}_{role}", app.topic);
    sql(app, &format!("CREATE ROLE {name} LOGIN PASSWORD 'test' IN ROLE countersign_{role}")).await;
    testkit::postgres::with_login(&app.url, &name, "test")
}

/// Returns a command's exit code and everything that it printed.
fn run_as(app: &TestApp, url: &str, command: &str, options: &[&str]) -> (Option<i32>, String) {
    let mut command = app.command(&Vec::from_iter(command.split(' ')));
    let output = command.args(options).env("DATABASE_URL", url).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_and_operators_see_status_and_history_but_only_operators_act() {
    let app = TestApp::ready().await;

    // Give the commands something to show: a record that the subscriber rejects, an event that
    // fails validation (`TROUBLE`), and one that is parked behind it.
    Billing::subscribe(&app, "").await.respond(|_| 422);
    let order = format!(r#"{{"customer": "{PRIVATE}", "total": "1", "lines": []}}"#);
    for (id, aggregate, payload) in
        [("sent", "a", &*order), ("failed", "b", "{}"), ("parked", "b", &order)]
    {
        append(&app, "shop.order.placed", id, aggregate, payload).await;
    }

    let _serving = app.serve_fast();
    await_status_problems(&app, &["TROUBLE", "RECORDS_HELD"]).await;
    let reader = user(&app, "reader").await;
    let operator = user(&app, "operator").await;

    let mut failures = Vec::new();
    for (url, command) in [&reader, &operator]
        .into_iter()
        .flat_map(|url| READ_ONLY_COMMANDS.map(|command| (url, command)))
    {
        let (code, printed) = run_as(&app, url, command, &[]);
        let is_refused = ["permission denied", "STORE_REFUSED", PRIVATE]
            .iter()
            .any(|text| printed.contains(text));
        if is_refused || !matches!(code, Some(0 | crate::EXIT_UNHEALTHY)) {
            failures.push(format!("{command}: {printed}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    for command in ["events payload sent", "outbox pause --all"] {
        let (code, printed) = run_as(&app, &reader, command, &REASON);
        assert!(code != Some(0) && !printed.contains(PRIVATE), "{command}: {printed}");

        let (code, printed) = run_as(&app, &operator, command, &REASON);
        assert_eq!(code, Some(0), "{command}: {printed}");
    }
    let (code, _) = run_as(&app, &operator, "contracts publish", &[]);
    assert_eq!(code, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn applications_append_and_consumers_deduplicate() {
    let app = TestApp::ready().await;
    for (role, statement) in [
        ("business", "SELECT countersign.append('shop.order.placed', 'a', '{}')"),
        ("consumer", "SELECT countersign.receive('billing', 'e-1', sha256(''))"),
    ] {
        let mut connection = PgConnection::connect(&user(&app, role).await).await.unwrap();
        connection.execute("BEGIN").await.unwrap();
        assert_eq!(connection.fetch_all(statement).await.expect(role).len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_audits_its_settings_and_reloads_and_nothing_else() {
    let app = TestApp::ready().await;
    let url = user(&app, "relay").await;
    app.edit("secret://env/DATABASE_URL", &url);
    app.run(&["preflight"]);

    struct Start {
        /// The number of audited reloads so far.
        reloads: usize,
        /// What is added to the profile before this start.
        settings: &'static str,
        /// The number of audited profiles so far.
        profiles: usize,
    }

    // The second start has the same settings, and the third has others.
    for Start { reloads, settings, profiles } in [
        Start { reloads: 1, settings: "", profiles: 1 },
        Start { reloads: 2, settings: "", profiles: 1 },
        Start { reloads: 3, settings: "[retention]\nperiod = '9d'\n", profiles: 2 },
    ] {
        app.edit("[kafka]", &format!("{settings}[kafka]"));
        let serving = app.serve();
        serving.logged("relay started").await;
        await_row_count(&app, "outbox_audit WHERE act = 'use_profile'", profiles).await;

        serving.signal("-HUP");
        await_row_count(&app, "outbox_audit WHERE act = 'renew_secrets'", reloads).await;
        serving.stop().await;
    }

    let mut relay = PgConnection::connect(&url).await.unwrap();
    let forged = relay.execute("SELECT countersign.audit_process('a', 'approve_bulk', '')").await;
    assert!(forged.unwrap_err().to_string().contains("not an action of a process"));
}

#[tokio::test(flavor = "multi_thread")]
async fn migrate_restores_the_settings_of_functions() {
    let app = TestApp::ready().await;
    for change in ["SET search_path = countersign", "SECURITY DEFINER"] {
        sql(&app, &format!("ALTER FUNCTION countersign.resolved_before {change}")).await;
        assert!(
            app.run(&["preflight"]).contains("? schema: functions or privileges differ"),
            "{change}"
        );

        app.run(&["migrate"]);
        assert!(app.run(&["preflight"]).contains("schema: ok"), "{change}");
    }
}
