//! A connection keeps the credentials that its server accepts, and reads their file again once the
//! server refuses them.

use crate::eventually;
use crate::server::{Nats, VERSIONS};
use nats_core::ports::Transport as _;
use nkeys::KeyPair;
use outbound_messaging_nats::{Connection, Settings};
use serde_json::json;

/// A server configuration that accepts this NKey. The test harness connects as `admin`.
fn config_accepting(key: &KeyPair) -> String {
    let users = json!([{"user": "admin", "password": "admin"}, {"nkey": key.public_key()}]);
    format!("no_auth_user: admin\nauthorization {{ users: {users} }}")
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnects_with_whichever_key_the_server_accepts() {
    let [first, second, stranger] = [(); 3].map(|()| KeyPair::new_user());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("user.nk");
    testkit::replace_file(&file, first.seed().unwrap());

    let mut nats = Nats::configured(VERSIONS[1], &config_accepting(&first));
    let settings = Settings {
        servers: vec![nats.url()],
        nkey_file: Some(file.clone()),
        ..Settings::default()
    };
    let connection = Connection::open(&settings).await.unwrap();

    // The server now accepts only the second key. The client must pick it up from the file, and
    // then keep it when the file has a key that the server rejects, or is incomplete.
    for (file_contents, accepted_key) in [
        (second.seed().unwrap(), &second),
        (stranger.seed().unwrap(), &second),
        ("half a file".to_owned(), &second),
    ] {
        let before = connection.connections();
        testkit::replace_file(&file, file_contents);
        nats.restart(&config_accepting(accepted_key));
        eventually("the client reconnects", async || connection.connections() > before).await;
    }
}
