//! The roles `countersign_session` and `countersign_executor` are optional. An owner who cannot
//! create roles can migrate without them, and the next `migrate` grants their privileges once an
//! administrator has created them.

use super::{app_on, create_user, execute, value};
use crate::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_without_createrole_can_migrate_and_add_the_role_later() {
    let mut server = Server::start("postgres", &[]);
    let mut app = app_on(&mut server).await;
    let admin = app.url.clone();
    for role in ["business", "relay", "consumer", "operator", "reader"] {
        execute(&admin, &format!("CREATE ROLE countersign_{role}")).await;
    }

    app.url = create_user(&admin, "deployer", "").await;
    execute(&admin, "CREATE SCHEMA countersign AUTHORIZATION deployer").await;
    app.run(&["migrate"]);

    // The owner cannot grant itself the roles here, and does not need them.
    let preflight = String::from_utf8(app.output(&["preflight"]).stdout).unwrap();
    assert!(preflight.contains("database") && !preflight.contains("lacks a role"), "{preflight}");

    for (role, table) in
        [("countersign_session", "command_update"), ("countersign_executor", "interaction_entry")]
    {
        assert_eq!(value(&admin, &format!("to_regrole('{role}') IS NULL")).await, "true");
        execute(&admin, &format!("CREATE ROLE {role}")).await;
        assert!(app.run(&["migrate"]).contains("installed functions and privileges"));
        let granted = format!("has_table_privilege('{role}', 'countersign.{table}', 'INSERT')");
        assert_eq!(value(&admin, &granted).await, "true");
    }
    assert!(!app.run(&["migrate"]).contains("installed"));
}
