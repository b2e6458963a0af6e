//! A connection keeps the credentials that its server accepts, and reads their file again once the
//! server refuses them.

use crate::eventually;
use crate::server::{Nats, VERSIONS};
use application_core::nats::ports::Transport as _;
use nkeys::KeyPair;
use outbound_messaging_nats::{Connection, Settings};
use serde_json::json;

/// The test itself connects as `admin`.
fn accepting(key: &KeyPair) -> String {
    let users = json!([{"user": "admin", "password": "admin"}, {"nkey": key.public_key()}]);
    format!("no_auth_user: admin\nauthorization {{ users: {users} }}")
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnects_with_whichever_key_the_server_accepts() {
    let [first, second, stranger] = [(); 3].map(|()| KeyPair::new_user());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("user.nk");
    testkit::replace_file(&file, first.seed().unwrap());

    let mut nats = Nats::configured(VERSIONS[1], &accepting(&first));
    let settings = Settings {
        servers: vec![nats.url()],
        nkey_file: Some(file.clone()),
        ..Settings::default()
    };
    let connection = Connection::open(&settings).await.unwrap();

    for (text, accepted) in [
        (second.seed().unwrap(), &second),
        (stranger.seed().unwrap(), &second),
        ("half a file".to_owned(), &second),
    ] {
        let before = connection.connections();
        testkit::replace_file(&file, text);
        nats.restart(&accepting(accepted));
        eventually("the client reconnects", async || connection.connections() > before).await;
    }
}
