//! Sign-in and two-person approval with a mock provider whose tokens are shaped like Entra ID's,
//! Okta's and Cognito's.
//!
//! A `pairwise` provider gives one person a different `sub` in the console and the CLI. The *person
//! claim* (`oid`, `uid` or a configured one) is the same in both, and keeps that person from
//! approving their own action.

use super::console::{FORM, respond};
use super::database::{OperatorDatabase, with_database};
use crate::harness::{BASE, action_body, call, get, post};
use application_core::operator::{Reach, Role};
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::{Json, Router, routing};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use domain_core::permission::Permission;
use inbound_operator_http::{Authenticator, Issuer, KeySource, SignIn, SsoClient};
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

fn key_pair() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap()
}

/// A mock OIDC provider on loopback. The field is its issuer URL.
struct Provider(String);

impl Provider {
    /// Its token endpoint answers like Entra ID's v1, with the authorization code as the ID token.
    async fn start(subject_type: &str) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let metadata = json!({
            "issuer": issuer, "authorization_endpoint": format!("{issuer}/authorize"), "token_endpoint": format!("{issuer}/token"),
            "subject_types_supported": [subject_type],
        });

        let keys = json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "kid": "k", "x": BASE64.encode(key_pair().public_key()) }] });
        let token = |form: String| async move {
            let code = form.split('&').find_map(|pair| pair.strip_prefix("code="));
            Json(
                json!({ "token_type": "Bearer", "access_token": "opaque", "expires_in": "3599", "id_token": code }),
            )
        };

        let routes = Router::new()
            .route("/.well-known/openid-configuration", routing::get(Json(metadata)))
            .route("/keys", routing::get(Json(keys)))
            .route("/token", routing::post(token));
        tokio::spawn(axum::serve(listener, routes).into_future());
        Self(issuer)
    }

    /// Trusts this provider for the clients `cli` and `console`. The role `admin` has no limits,
    /// and `shop` and `other` are limited to one destination.
    fn authenticator(&self, person_claim: Option<&str>) -> Authenticator {
        let role = |destinations| Role {
            permissions: Permission::ALL.iter().copied().collect(),
            destinations,
            tenants: Reach::All,
        };

        let limited = role(Reach::Only(["shop-events".parse().unwrap()].into()));
        let roles = [("admin", role(Reach::All)), ("shop", limited.clone()), ("other", limited)];
        let issuer = Issuer {
            name: self.0.clone(),
            audience: "cli".to_owned(),
            roles_claim: "roles".to_owned(),
            keys: KeySource::Url(format!("{}/keys", self.0)),
            roles: roles.map(|(name, role)| (name.to_owned(), role)).into(),
        };

        let sign_in = SignIn {
            sso: Some(SsoClient {
                id: "console".to_owned(),
                secret: None,
                redirect_url: "https://localhost/console/callback".parse().unwrap(),
                scopes: Vec::new(),
            }),
            ..SignIn::default()
        };
        Authenticator::with_sign_in(issuer, sign_in).with_person_claim(person_claim)
    }

    /// Signs a JWT with these claims. It does not expire, and its role defaults to `admin`.
    fn token(&self, mut claims: Value) -> String {
        claims["iss"] = self.0.clone().into();
        claims["exp"] = u32::MAX.into();
        if claims["roles"].is_null() {
            claims["roles"] = "admin".into();
        }
        let parts = [json!({ "alg": "EdDSA", "kid": "k" }), claims];
        let message = parts.map(|part| BASE64.encode(part.to_string())).join(".");
        format!("{message}.{}", BASE64.encode(key_pair().sign(message.as_bytes())))
    }
}

async fn send(router: &Router, token: &str, mut request: Request<Body>) -> Value {
    let bearer = format!("Bearer {token}").parse().unwrap();
    request.headers_mut().insert("authorization", bearer);
    call(router, request).await.1
}

/// Returns the error's code and detail, or `OK`.
async fn post_action(
    router: &Router,
    token: &str,
    path: &str,
    key: &str,
    members: Value,
) -> String {
    let body =
        send(router, token, post(&format!("{BASE}{path}"), key, &action_body(&members))).await;
    body["code"].as_str().map_or("OK".to_owned(), |code| format!("{code} {}", body["detail"]))
}

async fn step(router: &Router, token: &str, path: &str, step: &str) -> String {
    let key = uuid::Uuid::new_v4().to_string();
    post_action(router, token, &format!("{path}/steps"), &key, json!({ "step": step })).await
}

/// Previews a bulk skip, approves it in the console, and starts it through the API. `approver` and
/// `starter` are tokens. Returns the result of the start, as [`post_action`] does.
async fn approve_and_apply_skip(
    database: &OperatorDatabase,
    router: &Router,
    approver: &str,
    starter: &str,
) -> String {
    let id = uuid::Uuid::new_v4().to_string();
    database.fail_event(&id).await;
    let skip_all = json!({ "disposition": "SKIP_WITH_GAP", "events": {} });
    assert_eq!(post_action(router, starter, "/bulk", &id, skip_all).await, "OK");
    let approve = Request::post(format!("/console/bulk/{id}/approve"))
        .header("cookie", format!("countersign={approver}"))
        .header("sec-fetch-site", "same-origin");
    let approved = respond(router, approve, &format!("{FORM}&key=approve-{id}")).await;
    assert_eq!(approved.status(), StatusCode::SEE_OTHER, "{approved:?}");
    step(router, starter, &format!("/bulk/{id}"), "APPLY").await
}

#[tokio::test]
async fn one_person_with_two_subjects_cannot_take_both_steps() {
    let entra = Provider::start("pairwise").await;
    let okta = Provider::start("public").await;

    with_database(async |database| {
        // Entra ID: Ada has one subject in the console and another in the CLI, but one `oid`.
        let router = &database.with_authenticator(entra.authenticator(None));
        let console = &entra.token(json!({ "aud": "console", "sub": "s1", "oid": "ada" }));
        let cli = &entra.token(json!({ "aud": "cli", "sub": "s2", "oid": "ada" }));
        let bob = &entra.token(json!({ "aud": "cli", "sub": "s3", "oid": "bob" }));
        assert!(
            approve_and_apply_skip(database, router, console, cli).await.starts_with("NO_APPROVAL")
        );

        let denied = database.audited("denied").await.concat();
        assert!(denied.starts_with("s2 ") && denied.contains("the same person as s1"), "{denied}");
        assert_eq!(approve_and_apply_skip(database, router, console, bob).await, "OK");

        // The rule also holds for erasures and replays. Ada requests each under a new subject, so
        // only that request can record which person the subject belongs to.
        let erasure = json!({ "aggregate": "a" });
        let replay = json!({ "consumer": "revenue", "topic": "shop.events", "anew": true });
        for (kind, request) in [("erasures", erasure), ("replays", replay)] {
            let ada = &entra.token(json!({ "aud": "console", "sub": kind, "oid": "ada" }));
            let bob_again = &entra.token(json!({ "aud": "console", "sub": "s4", "oid": "bob" }));
            // `kind` also serves as the idempotency key, which becomes the new action's id.
            assert_eq!(post_action(router, ada, &format!("/{kind}"), kind, request).await, "OK");

            // No background job runs, so finish the previews in SQL.
            let counted = "UPDATE countersign.outbox_erasure SET state = 'PREVIEWED';
                           UPDATE countersign.inbox_replay SET matched = 1, sha256 = sha256('')";
            database.execute(counted).await.unwrap();

            for (token, name, expected) in [
                (cli, "APPROVE", "NO_APPROVAL"),
                (bob, "APPROVE", "OK"),
                (bob_again, "APPLY", "NO_APPROVAL"),
                (cli, "APPLY", "OK"),
            ] {
                let result = step(router, token, &format!("/{kind}/{kind}"), name).await;
                assert!(result.starts_with(expected), "{kind} {name}: {result}");
            }
        }

        // Okta: the ID token's `sub` equals the access token's `uid`.
        let router = &database.with_authenticator(okta.authenticator(None));
        let id_token = &okta.token(json!({ "aud": "console", "sub": "00u1" }));
        let access = |login: &str, uid: &str| {
            okta.token(json!({ "aud": "cli", "cid": "c", "sub": login, "uid": uid }))
        };
        let alone =
            approve_and_apply_skip(database, router, id_token, &access("ada@example.com", "00u1"))
                .await;
        assert!(alone.starts_with("NO_APPROVAL"), "{alone}");
        assert_eq!(
            approve_and_apply_skip(database, router, id_token, &access("bob@example.com", "00u2"))
                .await,
            "OK"
        );
    })
    .await;
}

#[tokio::test]
async fn pairwise_subjects_need_one_client_or_a_person_claim() {
    let provider = Provider::start("pairwise").await;
    let token = |client: &str, person: &str| {
        provider
            .token(json!({ "aud": client, "sub": format!("{client}-{person}"), "staff": person }))
    };

    with_database(async |database| {
        // Without a person claim, tokens of two clients do not prove that there are two people.
        // That is not audited as a self-approval, and two people on one client succeed.
        let authenticator = provider.authenticator(None);
        assert!(authenticator.approval_warning().await.is_some());
        let (router, ada) = (&database.with_authenticator(authenticator), &token("console", "ada"));
        let refused = approve_and_apply_skip(database, router, ada, &token("cli", "bob")).await;
        assert!(
            refused.starts_with("NO_APPROVAL") && refused.contains("person-claim"),
            "{refused}"
        );
        assert_eq!(database.audited("denied").await, [""; 0]);
        assert_eq!(
            approve_and_apply_skip(database, router, ada, &token("console", "bob")).await,
            "OK"
        );

        // With the claim `staff`, Bob may use another client, and Ada may not.
        let authenticator = provider.authenticator(Some("staff"));
        assert_eq!(authenticator.approval_warning().await, None);
        let router = &database.with_authenticator(authenticator);
        assert_eq!(approve_and_apply_skip(database, router, ada, &token("cli", "bob")).await, "OK");
        assert!(
            approve_and_apply_skip(database, router, ada, &token("cli", "ada"))
                .await
                .starts_with("NO_APPROVAL")
        );
    })
    .await;
}

#[tokio::test]
async fn correcting_the_person_claim_separates_colleagues() {
    let provider = Provider::start("public").await;
    let token = |client: &str, person: &str| {
        provider.token(json!({ "aud": client, "sub": format!("{client}-{person}"), "oid": "acme", "staff": person }))
    };

    with_database(async |database| {
        // This provider gives everyone the same `oid`, so by default Ada and Bob are one person.
        let (ada, bob) = (&token("console", "ada"), &token("cli", "bob"));
        let router = &database.with_authenticator(provider.authenticator(None));
        assert!(
            approve_and_apply_skip(database, router, ada, bob).await.starts_with("NO_APPROVAL")
        );

        // Ada requests an erasure while `oid` still identifies people. SQL finishes its preview.
        let request = json!({ "aggregate": "a" });
        assert_eq!(post_action(router, ada, "/erasures", "e", request).await, "OK");
        let counted = "UPDATE countersign.outbox_erasure SET state = 'PREVIEWED'";
        database.execute(counted).await.unwrap();

        // Values of two different claims do not prove that there are two people.
        let router = &database.with_authenticator(provider.authenticator(Some("staff")));
        let ada_again = &token("cli", "ada");
        let own_approval = step(router, ada_again, "/erasures/e", "APPROVE").await;
        assert_eq!(approve_and_apply_skip(database, router, ada, bob).await, "OK");
        assert!(own_approval.starts_with("NO_APPROVAL"), "{own_approval}");
        assert!(
            approve_and_apply_skip(database, router, ada, ada_again)
                .await
                .starts_with("NO_APPROVAL")
        );
    })
    .await;
}

#[tokio::test]
async fn accepts_client_id_only_in_an_access_token_without_an_audience() {
    let cognito = Provider::start("public").await;
    let authenticator = cognito.authenticator(None);
    for (mut claims, accepted) in [
        (json!({ "token_use": "access", "client_id": "cli" }), true),
        (json!({ "token_use": "access", "client_id": "billing" }), false),
        (json!({ "token_use": "access", "client_id": "cli", "aud": "billing" }), false),
        (json!({ "client_id": "cli" }), false),
    ] {
        claims["sub"] = "ada".into();
        let principal = authenticator.recognize(&cognito.token(claims.clone())).await;
        assert_eq!(principal.is_some(), accepted, "{claims}");
    }
}

#[tokio::test]
async fn names_the_role_that_limits_an_operator() {
    let provider = Provider::start("public").await;
    with_database(async |database| {
        let router = database.with_authenticator(provider.authenticator(None));
        let token =
            provider.token(json!({ "aud": "cli", "sub": "ada", "roles": ["admin", "shop"] }));
        let problem = send(&router, &token, get(&format!("{BASE}/inbox"))).await;
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.contains("Your role `shop` limits you to some destinations"), "{problem}");
        assert_eq!(detail.matches("Your role").count(), 1, "{problem}");
    })
    .await;
}

#[tokio::test]
async fn signs_in_when_expires_in_is_a_string() {
    let entra = Provider::start("pairwise").await;
    with_database(async |database| {
        let router = database.with_authenticator(entra.authenticator(None));
        let token = entra.token(json!({ "aud": "console", "sub": "ada", "nonce": "s" }));
        // The cookie stands for a sign-in in progress with the state `s`, which is also the nonce.
        let callback = Request::get(format!("/console/callback?state=s&code={token}"));
        let response =
            respond(&router, callback.header("cookie", "countersign-sso.s=verifier=v"), "").await;
        let cookie = response.headers()["set-cookie"].to_str().unwrap();
        assert!(cookie.starts_with(&format!("countersign={token};")), "{response:?}");
    })
    .await;
}
