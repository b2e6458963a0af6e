//! Issues NATS credentials files for tests. In NATS's JWT authentication, an operator's key signs
//! accounts, and an account's key signs users. A limit of -1 means unlimited.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use serde_json::{Value, json};

pub(crate) struct Issuer {
    operator: KeyPair,
    account: KeyPair,
}

impl Issuer {
    pub(crate) fn new() -> Self {
        Self { operator: KeyPair::new_operator(), account: KeyPair::new_account() }
    }

    /// The configuration of a server that accepts this issuer's users.
    pub(crate) fn server_config(&self) -> String {
        let Self { operator, account } = self;
        let system = KeyPair::new_account();
        let limits = json!({"subs": -1, "data": -1, "payload": -1, "conn": -1, "mem_storage": -1, "disk_storage": -1});
        let accounts = json!({
            system.public_key(): jwt(operator, &system, json!({"type": "account"}), None),
            account.public_key(): jwt(operator, account, json!({"type": "account", "limits": limits}), None),
        });

        format!(
            "operator: \"{}\"\nsystem_account: {}\nresolver: MEMORY\nresolver_preload: {accounts}",
            jwt(operator, operator, json!({"type": "operator"}), None),
            system.public_key()
        )
    }

    /// The credentials file of a new user, whose JWT may expire at a Unix time.
    pub(crate) fn credentials(&self, expiry: Option<i64>) -> String {
        let user = KeyPair::new_user();
        let claims = json!({"type": "user", "subs": -1, "data": -1, "payload": -1});
        format!(
            "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n\
             -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
            jwt(&self.account, &user, claims, expiry),
            user.seed().unwrap()
        )
    }
}

fn jwt(issuer: &KeyPair, subject: &KeyPair, mut nats: Value, expiry: Option<i64>) -> String {
    nats["version"] = 2.into();
    let claims = json!({
        "iat": 1, "exp": expiry, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": nats,
    });
    let header = json!({"typ": "JWT", "alg": "ed25519-nkey"});

    let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let signature = URL_SAFE_NO_PAD.encode(issuer.sign(signed.as_bytes()).unwrap());
    format!("{signed}.{signature}")
}
