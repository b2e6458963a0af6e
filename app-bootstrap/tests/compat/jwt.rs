//! Signs operators' tokens, and finds the API that accepts them.

use crate::app::{Serving, eventually};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

/// An ES256 key with the id `k1`.
pub(crate) struct SigningKey(EcdsaKeyPair);

impl SigningKey {
    pub(crate) fn generate() -> Self {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Self(EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap())
    }

    pub(crate) fn jwks(&self) -> Value {
        // An uncompressed point is one tag byte followed by both coordinates.
        let (x, y) = self.0.public_key().as_ref()[1..].split_at(32);
        let [x, y] = [x, y].map(|coordinate| URL_SAFE_NO_PAD.encode(coordinate));
        json!({ "keys": [{ "kty": "EC", "crv": "P-256", "kid": "k1", "x": x, "y": y }] })
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        let input = signing_input("ES256", claims);
        let signature = self.0.sign(&SystemRandom::new(), input.as_bytes()).unwrap();
        format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

pub(crate) fn signing_input(algorithm: &str, claims: &Value) -> String {
    [&json!({ "alg": algorithm, "kid": "k1" }), claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".")
}

/// Waits until a relay's operator API listens, and returns its URL.
pub(crate) async fn server_url(relay: &Serving) -> String {
    eventually("the operator API listens", async || {
        let log = relay.log();
        let (_, rest) = log.split_once("console listening address=")?;
        Some(format!("http://{}", rest.split_once(char::is_whitespace)?.0))
    })
    .await
}
