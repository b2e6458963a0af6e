//! Tests the verification of operators' tokens, with an issuer that signs them in memory.

use super::*;
use application_core::operator::Reach;
use domain_core::permission::Permission;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::json;
use std::io::Write as _;

/// An issuer with the signing key `k1`. Its key file also lists two keys that must never verify a
/// token: the encryption key `encrypts` and the symmetric key `shared`.
struct TestIssuer {
    pair: EcdsaKeyPair,
    file: tempfile::NamedTempFile,
}

fn encoded(bytes: &[u8]) -> String {
    use base64::Engine as _;
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
}

#[expect(clippy::disallowed_methods, reason = "tokens carry wall-clock times")]
fn now() -> u64 {
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs()
}

impl TestIssuer {
    fn new() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        // An uncompressed point is one tag byte, followed by 32 bytes each of x and y.
        let point = pair.public_key().as_ref();
        let key = json!({ "keys": [
            { "kty": "EC", "crv": "P-256", "kid": "k1", "x": encoded(&point[1..33]), "y": encoded(&point[33..]) },
            { "kty": "EC", "crv": "P-256", "kid": "encrypts", "use": "enc", "x": encoded(&point[1..33]), "y": encoded(&point[33..]) },
            { "kty": "oct", "kid": "shared", "k": encoded(b"secret"), "alg": "HS256" },
        ] });

        let mut file = tempfile::NamedTempFile::new().unwrap();
        write!(file, "{key}").unwrap();
        Self { pair, file }
    }

    fn authenticator(&self) -> Authenticator {
        self.with_roles_claim("roles")
    }

    fn with_roles_claim(&self, claim: &str) -> Authenticator {
        let on_call = Role {
            permissions: [Permission::Read, Permission::Dispose].into(),
            destinations: Reach::All,
            tenants: Reach::All,
        };

        Authenticator::trusting(Issuer {
            name: "https://login.example.com/".to_owned(),
            audience: "countersign".to_owned(),
            roles_claim: claim.to_owned(),
            keys: KeySource::File(self.file.path().to_owned()),
            roles: [("on-call".to_owned(), on_call)].into(),
        })
    }

    fn token(&self, header: &Value, claims: &Value) -> String {
        let message = [header, claims].map(|part| encoded(part.to_string().as_bytes())).join(".");
        let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", encoded(signature.as_ref()))
    }
}

/// Valid claims. `on-call` is a configured role, and `baker` is not.
fn claims() -> Value {
    json!({
        "iss": "https://login.example.com/", "aud": "countersign", "sub": "ada@example.com",
        "exp": now() + 300, "roles": ["on-call", "baker"],
    })
}

#[tokio::test]
async fn a_valid_token_yields_its_subject_and_known_roles() {
    let test_issuer = TestIssuer::new();
    let auth = test_issuer.authenticator();
    let header = json!({ "alg": "ES256", "kid": "k1" });
    let ada = auth.recognize(&test_issuer.token(&header, &claims())).await.unwrap();
    assert_eq!(ada.name.as_str(), "ada@example.com");
    assert!(ada.may(Permission::Dispose) && !ada.may(Permission::Destroy));

    // The audience may be a list, and the roles a space-separated string.
    let mut others = claims();
    others["aud"] = json!(["billing", "countersign"]);
    others["roles"] = json!("baker on-call");
    assert!(
        auth.recognize(&test_issuer.token(&header, &others)).await.unwrap().may(Permission::Read)
    );

    // An object names no roles.
    others["roles"] = json!({ "on-call": true });
    assert!(
        !auth.recognize(&test_issuer.token(&header, &others)).await.unwrap().may(Permission::Read)
    );
}

#[tokio::test]
async fn rejects_invalid_tokens() {
    let test_issuer = TestIssuer::new();
    let auth = test_issuer.authenticator();

    let valid_header = json!({ "alg": "ES256", "kid": "k1" });
    // Each case makes one claim of a correctly signed token invalid.
    for (claim, value) in [
        ("exp", json!("1999999999")),
        ("exp", json!(now() - 2)),
        ("exp", Value::Null),
        ("exp", json!(-1)),
        ("nbf", json!(now() + 3_600)),
        ("nbf", json!("soon")),
        ("aud", Value::Null),
        ("aud", json!([])),
        ("aud", json!(["countersign", 1])),
        ("nbf", Value::Null),
        ("exp", json!(1e30)),
        ("aud", json!(["billing"])),
        ("iss", Value::Null),
        ("iss", json!(["https://login.example.com/"])),
        ("iss", json!("https://login.example.com")),
        ("sub", Value::Null),
        ("sub", json!(" ")),
        // The prefixes `local:` and `serve:` are reserved for the CLI's users and for processes.
        ("sub", json!("local:root@vm")),
        ("sub", json!("Serve:vm:1")),
        ("sub", json!("")),
        ("sub", json!("a\u{1b}[2J")),
    ] {
        let mut claims = claims();
        claims[claim] = value.clone();
        let token = test_issuer.token(&valid_header, &claims);
        assert!(auth.recognize(&token).await.is_none(), "{claim} {value}");
    }

    // Each header names a wrong algorithm, an unusable key or an unsupported extension.
    for header in [
        json!({ "alg": "none", "kid": "k1" }),
        json!({ "alg": "HS256", "kid": "k1" }),
        json!({ "alg": "HS256", "kid": "shared" }),
        json!({ "alg": "RS256", "kid": "k1" }),
        json!({ "alg": "ES256" }),
        json!({ "alg": "ES256", "kid": "encrypts" }),
        json!({ "alg": "ES256", "kid": "../../etc/passwd" }),
        json!({ "alg": "ES256", "kid": "other", "jku": "http://127.0.0.1:1/keys" }),
        json!({ "kid": "k1" }),
        json!({ "alg": "ES256", "kid": "k1", "crit": ["exp"] }),
        json!({ "alg": "ES256", "kid": "k1", "crit": [] }),
        json!({ "alg": "ES256", "kid": "k1", "b64": false }),
    ] {
        let token = test_issuer.token(&header, &claims());
        assert!(auth.recognize(&token).await.is_none(), "{header}");
    }

    // Another issuer's signature, an empty or missing signature, and text that is no JWT.
    let token = test_issuer.token(&valid_header, &claims());
    let (message, _) = token.rsplit_once('.').unwrap();
    let other = TestIssuer::new().token(&valid_header, &claims());
    for forged in
        [other, format!("{message}."), message.to_owned(), String::new(), "x".repeat(9_000)]
    {
        assert!(auth.recognize(&forged).await.is_none(), "{forged}");
    }

    // Algorithm confusion: the public key is used as an HMAC secret.
    let header = encoded(json!({ "alg": "HS256", "kid": "k1" }).to_string().as_bytes());
    let message = format!("{header}.{}", encoded(claims().to_string().as_bytes()));
    let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, test_issuer.pair.public_key().as_ref());
    let signature = encoded(ring::hmac::sign(&key, message.as_bytes()).as_ref());
    assert!(auth.recognize(&format!("{message}.{signature}")).await.is_none());
}

#[tokio::test]
async fn the_development_token_authenticates_its_owner() {
    let developer = Principal::owner(OperatorId::parse("developer").unwrap());
    // `drawn` is the only token that this authenticator accepts.
    let auth = Authenticator::for_one("drawn", developer.clone());
    assert_eq!(auth.recognize("drawn").await, Some(developer));
    assert_eq!(auth.recognize("Drawn").await, None);
    assert_eq!(auth.recognize("").await, None);
}

#[tokio::test]
async fn reads_roles_from_nested_claims_and_from_names_with_dots() {
    let test_issuer = TestIssuer::new();
    let mut claims = claims();
    claims["realm_access"] = json!({ "roles": ["on-call"] });
    claims["resource_access"] = json!({ "shop.relay": { "roles": ["on-call"] } });
    claims["https://example.com/roles"] = json!(["on-call"]);
    claims["both"] = json!({ "roles": ["on-call"] });
    claims["both.roles"] = json!([]);

    let token = test_issuer.token(&json!({ "alg": "ES256", "kid": "k1" }), &claims);
    for (path, granted) in [
        ("realm_access.roles", true),
        ("resource_access.shop.relay.roles", true),
        ("https://example.com/roles", true),
        // The empty claim of exactly this name wins over the nested one.
        ("both.roles", false),
        ("realm_access", false),
        ("missing.roles", false),
        ("roles.", false),
    ] {
        let principal = test_issuer.with_roles_claim(path).recognize(&token).await;
        assert_eq!(principal.unwrap().may(Permission::Read), granted, "{path}");
    }
}

#[tokio::test]
async fn tells_the_reasons_for_a_rejection_apart() {
    let test_issuer = TestIssuer::new();
    let authenticator = test_issuer.authenticator();
    let header = json!({ "alg": "ES256", "kid": "k1" });
    let token_with_claim = |header: &Value, name: &str, value: Value| {
        let mut claims = claims();
        claims[name] = value;
        test_issuer.token(header, &claims)
    };

    let other_key = json!({ "alg": "ES256", "kid": "k2" });
    // Each case has a token, the reason for its rejection, and a part of the logged detail, which
    // stays short however long the claim is.
    for (token, reason, detail) in [
        (
            token_with_claim(&header, "iss", json!("https://login.example.com")),
            Reason::WrongIssuer,
            r#"`iss` is "https://login.example.com", but"#,
        ),
        (token_with_claim(&other_key, "iss", json!("a\nb")), Reason::WrongIssuer, r#""a\nb""#),
        (
            token_with_claim(&header, "aud", json!(["billing"])),
            Reason::WrongAudience,
            r#"["billing"], but must include one of ["countersign"]"#,
        ),
        (token_with_claim(&header, "aud", Value::Null), Reason::WrongAudience, "`aud` is null"),
        (token_with_claim(&header, "exp", json!(1_000_000)), Reason::Expired, "1000000"),
        (token_with_claim(&header, "exp", json!("soon")), Reason::Malformed, "`exp`"),
        (token_with_claim(&header, "nbf", json!(now() + 3_600)), Reason::NotYetValid, "`nbf`"),
        (
            token_with_claim(&header, "roles", json!(["baker"])),
            Reason::MissingRoles,
            r#"["baker"], but must include one of ["on-call"]"#,
        ),
        (token_with_claim(&header, "roles", json!(vec!["é"; 500])), Reason::MissingRoles, "…"),
        (
            token_with_claim(&header, "sub", json!("local:root")),
            Reason::InvalidSubject,
            "local:root",
        ),
        (
            token_with_claim(&header, "groups", json!("x".repeat(TOKEN_BYTES))),
            Reason::TooLong,
            "32768",
        ),
        (test_issuer.token(&other_key, &claims()), Reason::UnknownKey, r#""k2""#),
        (TestIssuer::new().token(&header, &claims()), Reason::BadSignature, "ES256"),
        ("opaque".to_owned(), Reason::Malformed, "not a signed JWT"),
    ] {
        let rejection = authenticator.verify(&token, Roles::Required).await.unwrap_err();
        assert_eq!(rejection.reason, reason, "{rejection:?}");
        assert!(rejection.detail.contains(detail) && rejection.detail.len() < 400, "{rejection:?}");
    }

    // A large token within the limit is accepted.
    let long = token_with_claim(&header, "groups", json!("x".repeat(24_000)));
    assert!(authenticator.verify(&long, Roles::Required).await.is_ok());
}

#[test]
fn names_every_ordinary_subject_distinctly() {
    let name = |subject: Value| operator_name(&subject).unwrap().to_string();
    assert_eq!(name(json!("auth0|5f7c8e")), "auth0|5f7c8e");
    assert_eq!(name(json!("CN=Zoë Lovelace")), "CN=Zo%C3%AB%20Lovelace");
    assert_eq!(name(json!(4711)), "4711");

    // A subject of the maximum 255 bytes is shortened with a hash, which ignores case.
    let long = |end: &str| name(json!("x".repeat(254) + end));
    assert_eq!(long("a").len(), NAME_BYTES);
    assert_ne!(long("a"), long("b"));
    assert_eq!(long("a"), long("A"));
}

#[tokio::test]
async fn names_the_operator_by_a_verified_email_address() {
    let test_issuer = TestIssuer::new();
    let Authenticator::Tokens(mut tokens) = test_issuer.authenticator() else { unreachable!() };
    tokens.name_claim = "email".to_owned();
    let name = |claims: Value| {
        tokens
            .principal(claims.as_object().unwrap(), Roles::Optional)
            .ok()
            .map(|principal| principal.name.to_string())
    };
    assert_eq!(name(json!({ "sub": "1", "email": "a@b.c" })).as_deref(), Some("a@b.c"));
    assert_eq!(name(json!({ "sub": "1", "email": "a@b.c", "email_verified": false })), None);
    assert_eq!(name(json!({ "sub": "1" })), None);
}

#[tokio::test]
async fn preflight_needs_a_key_that_can_verify_a_token() {
    let test_issuer = TestIssuer::new();
    let authenticator = test_issuer.authenticator();
    assert_eq!(authenticator.preflight().await, [("operators.keys", Ok(()))]);

    for (text, expected) in [
        (r#"{"keys":[]}"#, "no signing key"),
        (r#"{"keys":[{"kty":"oct","kid":"k","k":"AA"}]}"#, "no signing key"),
        (r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"AA"}]}"#, "no signing key"),
        ("<html>", "not a valid JWKS"),
        ("", "not a valid JWKS"),
    ] {
        std::fs::write(test_issuer.file.path(), text).unwrap();
        let (_, result) = authenticator.preflight().await.remove(0);
        assert!(result.unwrap_err().contains(expected), "{text}");
    }
}

#[tokio::test]
async fn leaves_the_process_wide_jwt_provider_to_the_host() {
    let test_issuer = TestIssuer::new();
    let token = test_issuer.token(&json!({ "alg": "ES256", "kid": "k1" }), &claims());
    assert!(test_issuer.authenticator().recognize(&token).await.is_some());
    assert!(jsonwebtoken::crypto::CryptoProvider::try_get_default().is_none());
}
