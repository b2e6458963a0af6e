//! PostgreSQL ties each role membership to the user who granted it. `migrate`, `prepare` and
//! `preflight` warn while the memberships of the `countersign_*` roles depend on a personal user,
//! here `alice`, who may be dropped. The deployment guide's set-up, and its repair of such an
//! installation, must keep working after she is.

use super::{app_on, append_numbered, create_user, execute};
use crate::app::TestApp;
use crate::server::Server;

const GUIDE: &str = include_str!("../../../../docs/guides/deployment.md");
const WARNING: &str = "memberships of the countersign_* roles depend on the user alice.";

/// Runs the SQL block of the guide that begins with `start`, for the app's database.
async fn follow_guide(app: &TestApp, url: &str, start: &str) {
    let mut blocks = GUIDE.split("```sql\n").filter_map(|rest| Some(rest.split_once("```")?.0));
    let block = blocks.find(|block| block.starts_with(start)).expect(start);
    let block = block.replace("DATABASE shop ", &format!("DATABASE {} ", app.topic));
    execute(url, &block.replace("PASSWORD '…'", "PASSWORD 'test'")).await;
}

fn url_of(user: &str, admin: &str) -> String {
    testkit::postgres::with_login(admin, user, "test")
}

/// Runs `migrate` and `prepare` with the deployer's database URL, and then `preflight`. All must
/// succeed. Returns whether each printed [`WARNING`].
fn warnings(app: &TestApp, deployer: &str) -> [bool; 3] {
    let as_deployer = |command| vec![command, "--database", deployer];
    [as_deployer("migrate"), as_deployer("prepare"), vec!["preflight"]].map(|arguments| {
        let output = app.output(&arguments);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(output.status.success(), "{}: {text}", arguments[0]);
        text.contains(WARNING)
    })
}

/// Drops alice. The application still appends, and her successor deploys and grants.
async fn assert_outlives_alice(app: &TestApp, admin: &str) {
    execute(admin, "REASSIGN OWNED BY alice TO shop_owner; DROP OWNED BY alice; DROP ROLE alice")
        .await;
    append_numbered(&url_of("shop_app", admin), 1, 1).await;
    app.run(&["preflight"]);

    let bob = create_user(admin, "bob", "IN ROLE shop_owner").await;
    execute(admin, "ALTER ROLE bob SET role = shop_owner").await;
    let report = app.run(&["prepare", "--database", &bob]);
    assert!(!report.contains("? database roles"), "{report}");
    execute(&bob, "GRANT countersign_reader TO shop_app").await;
}

/// A new server with the users of the relay and the application, and its superuser's URL.
async fn shop(server: &mut Server) -> (TestApp, String) {
    let mut app = app_on(server).await;
    let admin = app.url.clone();
    create_user(&admin, "shop_app", "").await;
    app.url = create_user(&admin, "shop_relay", "").await;
    (app, admin)
}

#[tokio::test(flavor = "multi_thread")]
async fn warns_about_a_personal_grantor_until_the_guides_repair() {
    let mut server = Server::start("postgres", &[]);
    let (app, admin) = shop(&mut server).await;
    let alice = create_user(&admin, "alice", "CREATEROLE").await;
    execute(&admin, &format!("GRANT CREATE ON DATABASE {} TO alice", app.topic)).await;

    assert_eq!(warnings(&app, &alice), [true; 3]);
    execute(&alice, "GRANT countersign_business TO shop_app").await;

    // A superuser, a role without a login and the database's owner are expected to stay.
    let is_warned = || app.run(&["preflight"]).contains(WARNING);
    let owner = |name| format!("ALTER DATABASE {} OWNER TO {name}", app.topic);
    for (change, undo) in [
        ("ALTER ROLE alice SUPERUSER", "ALTER ROLE alice NOSUPERUSER"),
        ("ALTER ROLE alice NOLOGIN", "ALTER ROLE alice LOGIN"),
        (&owner("alice"), &owner("postgres")),
    ] {
        execute(&admin, change).await;
        assert!(!is_warned(), "{change}");
        execute(&admin, undo).await;
    }

    // The guide's repair has two blocks. The first lets `shop_owner` grant the roles, which is not
    // enough while alice's own grants remain. The second, a `DO` block, replaces those.
    execute(&admin, "CREATE ROLE shop_owner NOLOGIN CREATEROLE").await;
    follow_guide(&app, &admin, "GRANT countersign_business, countersign_relay").await;
    assert!(is_warned());

    follow_guide(&app, &admin, "DO $$").await;
    assert_eq!(warnings(&app, &alice), [false; 3]);
    assert_outlives_alice(&app, &admin).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guides_set_up_outlives_its_first_user() {
    let mut server = Server::start("postgres", &[]);
    let (app, admin) = shop(&mut server).await;
    follow_guide(&app, &admin, "CREATE ROLE shop_owner").await;

    let alice = url_of("alice", &admin);
    assert_eq!(warnings(&app, &alice), [false; 3]);
    execute(&alice, "GRANT countersign_business TO shop_app").await;
    assert_outlives_alice(&app, &admin).await;
}
