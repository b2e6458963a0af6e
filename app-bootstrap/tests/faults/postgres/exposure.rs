//! Roles are server-wide, so production must keep one outbox's users out of another on its server.
//! `preflight` checks that, and prints the SQL statements that close the gap.
//!
//! Each app's database has the name of its topic, so `app.topic` also names the database.

use super::{app_on, create_user, execute};
use crate::app::{TestApp, eventually};
use crate::server::Server;
use sqlx::{Connection as _, PgConnection};

/// A production outbox whose broker is PostgreSQL.
async fn production_app(server: &mut Server) -> TestApp {
    let mut app = app_on(server).await;
    app.url += "?sslmode=disable";
    app.use_log();
    app.edit("\"development\"", "\"production\"");
    app.run(&["contracts", "lock"]);
    app
}

/// Prepares the outbox, switches it to its own relay user, and returns its application's URL.
async fn install(app: &mut TestApp, name: &str) -> String {
    app.prepare();
    let application =
        create_user(&app.url, &format!("{name}_app"), "IN ROLE countersign_business").await;
    let roles = "IN ROLE countersign_relay, countersign_operator";
    app.url = create_user(&app.url, &format!("{name}_relay"), roles).await;
    application
}

/// The result of a command.
struct Report {
    passes: bool,
    text: String,
}

fn report(app: &TestApp, command: &str) -> Report {
    let output = app.output(&[command]);
    Report { passes: output.status.success(), text: String::from_utf8(output.stdout).unwrap() }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_statements_keep_two_services_apart() {
    let mut server = Server::start("postgres", &[]);
    let admin = server.url().await;
    let mut shop = production_app(&mut server).await;
    let owner = shop.url.clone();
    let shop_app = install(&mut shop, "shop").await;
    shop.run(&["preflight"]);

    let mut bank = production_app(&mut server).await;
    install(&mut bank, "bank").await;
    create_user(&admin, "reporting", "").await;
    // The shop's application and the bank's relay each keep a session in their own database.
    let _running = (PgConnection::connect(&shop_app).await, PgConnection::connect(&bank.url).await);

    // With a second outbox, both checks fail, and name the users that the fix would lock out.
    let prepared = shop.output(&["prepare", "--database", &owner]);
    let Report { passes, text } = report(&shop, "preflight");
    assert!(!passes && !prepared.status.success(), "{text}");
    let lost = format!("lose access to {}: bank_app, bank_relay, reporting\n", shop.topic);
    assert!(text.contains(&lost), "{text}");

    // The finding does not page (its severity is "ticket"), and delivery continues.
    let _relay = shop.serve_fast();
    let is_reported = || report(&shop, "status").text.contains("OUTBOX_EXPOSED");
    eventually("the exposure is reported", async || is_reported().then_some(())).await;
    super::append_numbered(&shop_app, 1, 1).await;
    super::wait_until(&owner, super::NOTHING_PENDING).await;

    // The first two printed statements close the shop's own database. That leaves its users a way
    // into the other, which the remaining statements close.
    let statements = Vec::from_iter(text.lines().filter(|line| line.ends_with(';')));
    execute(&admin, &statements[..2].concat()).await;
    assert!(!report(&shop, "preflight").passes);
    execute(&admin, &statements[2..].concat()).await;

    // The shop's users now reach their own database and not the bank's.
    for app in [&shop, &bank] {
        app.run(&["preflight"]);
    }
    assert!(PgConnection::connect(&shop_app).await.is_ok());
    assert!(PgConnection::connect(&shop.url.replace(&shop.topic, &bank.topic)).await.is_err());
    eventually("the ticket ends", async || (!is_reported()).then_some(())).await;
}

/// Two outboxes with one owner pass. A further user that can reach both fails the check, until the
/// profile declares that they share their users on purpose, as shards do.
#[tokio::test(flavor = "multi_thread")]
async fn one_owner_and_declared_shards_pass() {
    let mut server = Server::start("postgres", &[]);
    let mut apps = [production_app(&mut server).await, production_app(&mut server).await];
    let admin = server.url().await;
    create_user(&admin, "shop", "CREATEROLE").await;
    for app in &mut apps {
        execute(&admin, &format!("ALTER DATABASE {} OWNER TO shop", app.topic)).await;
        app.url = testkit::postgres::with_login(&app.url, "shop", "test");
        app.run(&["prepare"]);
    }

    create_user(&admin, "shards_app", "IN ROLE countersign_business").await;
    assert!(report(&apps[0], "preflight").text.contains("on this server: shards_app."));
    apps[0].edit("[kafka]", "[postgres]\nshared-users = true");
    apps[0].run(&["preflight"]);
}
