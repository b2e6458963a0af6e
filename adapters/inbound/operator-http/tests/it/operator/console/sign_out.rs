//! Signing out ends the session on every replica that shares the database.

use super::respond;
use crate::harness::{BASE, TOKEN};
use application_core::operator::Principal;
use axum::Router;
use axum::http::{Request, StatusCode, request};
use domain_core::identity::OperatorId;
use inbound_operator_http::{Authenticator, surface};
use outbound_persistence_postgres::PostgresStore;
use sessions_core::Host;
use std::sync::Arc;
use testkit::postgres;

/// The routes of one process on the database, for which [`TOKEN`] has every permission.
fn replica(url: &str) -> Router {
    let connections = 2;
    let store = Arc::new(PostgresStore::new(url.parse().unwrap(), connections));
    let host = Host::new(store.clone(), [sessions_core::operators()]);
    let operators = inbound_operator_http::Api::new(&store);
    let ada = Principal::owner(OperatorId::parse("ada").unwrap());
    surface(operators, host, Authenticator::for_one(TOKEN, ada), Arc::new(Vec::new))
}

/// Begins a new session, and returns its cookie as `countersign=VALUE`.
async fn sign_in(router: &Router) -> String {
    let link = Request::get(format!("/console/sign-in?token={TOKEN}"));
    let response = respond(router, link, "").await;
    response.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned()
}

async fn status(router: &Router, request: request::Builder, cookie: &str) -> StatusCode {
    let request = request.header("cookie", cookie).header("sec-fetch-site", "same-origin");
    respond(router, request, "").await.status()
}

#[tokio::test]
async fn the_old_cookie_works_on_no_replica() {
    let name = testkit::unique_name("sign_out");
    postgres::create_migrated(&name).await;
    let url = postgres::url(&postgres::server(), &name);
    let replicas = [replica(&url), replica(&url)];
    let (ended, other) = (sign_in(&replicas[0]).await, sign_in(&replicas[0]).await);
    let page = || Request::get("/console/audit");
    assert_eq!(status(&replicas[1], page(), &ended).await, StatusCode::OK);

    let signed_out = status(&replicas[0], Request::post("/console/sign-out"), &ended).await;
    assert_eq!(signed_out, StatusCode::SEE_OTHER);

    for replica in &replicas {
        assert_eq!(status(replica, page(), &ended).await, StatusCode::UNAUTHORIZED);
        assert_eq!(status(replica, page(), &other).await, StatusCode::OK);

        // The API does not accept the ended session's token either.
        let bearer = ended.replace("countersign=", "Bearer ");
        let api = Request::get(format!("{BASE}/audit")).header("authorization", bearer);
        assert_eq!(status(replica, api, "").await, StatusCode::UNAUTHORIZED);
    }
}
