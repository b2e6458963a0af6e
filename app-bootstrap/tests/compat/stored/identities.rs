//! After an upgrade, the requester of an erasure must still be unable to approve it. Entra ID gives
//! a person another `sub` for each client application, so only the identity that the release stored
//! can recognize them.

use super::scenario;
use super::snapshot::{restore, save};
use crate::app::{Serving, TestApp};
use crate::jwt::{SigningKey, server_url};
use crate::postgres::{append, field, wait_for_sql_value};
use crate::release::run;
use serde_json::json;
use std::path::Path;
use std::process::Command;
use std::time::UNIX_EPOCH;

const PROFILE: &str = r#"[operators]
listen = "127.0.0.1:0"
issuer = "https://login.test/"
keys = "jwks.json"
roles-claim = "roles"

[operators.roles.privacy]
permissions = ["outbox:read", "outbox:disposition", "outbox:disposition:destructive"]

[kafka]"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_stored_identity_prevents_self_approval() {
    scenario("identities", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    app.edit("[kafka]", PROFILE);
    append(&app, "order-1").await;
    let api = Api::start(&app);
    wait_for_sql_value(&app, "SELECT count(*)::text FROM countersign.outbox_waiting", "0").await;
    run(&mut api.command("ada", "console", &["events", "erase", "--aggregate", "order"]).await);
    assert_eq!(api.relay.stop().await, Some(0));
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    let api = Api::start(&app);
    let approve = ["erasures", "approve", &field(&app, "erasures list", "erasureId")];
    let refused = api.command("ada", "cli", &approve).await.output().unwrap();
    // Exit code 10: the action was rejected.
    assert_eq!(refused.status.code(), Some(10), "{refused:?}");
    // Without the stored identity, nobody could approve from another client.
    run(&mut api.command("grace", "cli", &approve).await);
    assert_eq!(api.relay.stop().await, Some(0));
}

/// A running relay whose operator API trusts the tokens that `key` signs.
struct Api<'a> {
    app: &'a TestApp,
    key: SigningKey,
    relay: Serving,
}

impl<'a> Api<'a> {
    fn start(app: &'a TestApp) -> Self {
        let key = SigningKey::generate();
        std::fs::write(app.path().join("jwks.json"), key.jwks().to_string()).unwrap();
        Self { app, key, relay: app.serve() }
    }

    /// A command that `person` runs through the application `client`. As in Entra ID, the token's
    /// `sub` depends on both, while `oid` and `tid` identify the person and their tenant.
    async fn command(&self, person: &str, client: &str, arguments: &[&str]) -> Command {
        let token = self.key.sign(&json!({
            "iss": "https://login.test/", "aud": "countersign", "exp": UNIX_EPOCH.elapsed().unwrap().as_secs() + 3_600,
            "sub": format!("{person}-{client}"), "oid": person, "tid": "shop", "azp": client, "roles": ["privacy"],
        }));
        let mut command = self.app.command(arguments);
        command
            .args(["--reference", "INC-1", "--reason", "compatibility"])
            .env("COUNTERSIGN_SERVER", server_url(&self.relay).await)
            .env("COUNTERSIGN_TOKEN", token);
        command
    }
}
