//! A session's client saves its *cursor* with the hashes of the updates that it has applied. After
//! an upgrade of the client and the host, those hashes must still match, or the client would stop.

use super::scenario;
use super::snapshot::{restore, save};
use crate::app::{LIMIT, TestApp};
use crate::release::read;
use countersign_sessions::client::{Client, Cursor, Profile, Session};
use countersign_sessions::{Actor, Authenticator, Command, Principal, Service};
use serde_json::{Value, json};
use sqlx::PgPool;
use std::path::Path;
use tokio::time::timeout;

const CURSORS: &str = "cursors.json";
/// The URI that names the session's set of commands and updates.
const PROFILE: &str = "https://example.org/notes";
const TOKEN: &str = "token";

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_session_cursor_continues_with_the_next_update() {
    scenario("cursors", record_on_release, resume_after_upgrade).await;
}

/// Saves a cursor after each kind of update: an admission, an application update and an outcome.
async fn record_on_release(output: &Path) {
    let app = TestApp::ready().await;
    let mut cursors = Vec::new();
    with_session(&app, async |mut session| {
        let input = json!({ "text": "café", "pages": 2 });
        session.submit("released", "note", input).await.unwrap();

        let mut cursor = session.start();
        for _ in 0..3 {
            cursor = session.next(&cursor).await.unwrap().cursor;
            cursors.push(cursor.clone());
        }
    })
    .await;

    std::fs::write(output.join(CURSORS), format!("{:#}\n", json!(cursors))).unwrap();
    save(&app, &[], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    let cursors: [Cursor; 3] = serde_json::from_str(&read(fixture.join(CURSORS))).unwrap();

    with_session(&app, async |mut session| {
        session.submit("new", "note", json!({})).await.unwrap();

        // The first two cursors are followed by the released command's other updates, and the last
        // by the new command's admission.
        for (cursor, command) in cursors.iter().zip(["released", "released", "new"]) {
            // A clone has not read ahead, so it compares the last applied update with the host's.
            let update = session.clone().next(cursor).await.unwrap();
            assert_eq!(update.cursor.sequence(), cursor.sequence() + 1);
            assert_eq!(update.command_id, command);
        }
    })
    .await;
}

/// Runs a host on the app's database while `client` uses one of its sessions.
async fn with_session(app: &TestApp, client: impl AsyncFnOnce(Session)) {
    let pool = PgPool::connect(&app.url).await.unwrap();
    let actor =
        Actor::new("notes", PROFILE, "1").handle("note", async |_, note: Command<Value>| {
            note.emit("note.added", note.input.clone())?;
            Ok(json!({ "saved": true }))
        });
    let service = Service::with_pool(&pool).actor(actor).build().unwrap();

    let principal = Principal::with_roles("ada".parse().unwrap(), []);
    let authenticator = Authenticator::for_one(TOKEN, principal);
    let address = ([127, 0, 0, 1], 0).into();
    let server = service.listen(address, authenticator).await.unwrap();

    let url = format!("http://{}", server.address());
    let source = service.source().await.unwrap();
    let session = Client::new(&url, &source, || TOKEN.to_owned())
        .unwrap()
        .session("s", Profile::new("notes", PROFILE, "1").update("note.added"));

    tokio::select! {
        () = service.run(std::future::pending()) => unreachable!("the host was not asked to stop"),
        result = timeout(LIMIT, client(session)) => result.unwrap(),
    }
}
