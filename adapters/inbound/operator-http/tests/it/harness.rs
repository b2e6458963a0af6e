//! A test harness: all routes on an in-memory store with three events of the aggregate `a`. The
//! first has failed, and the other two are parked behind it.
//!
//! The harness plays the relay. It leases the lanes, and writes the results of sends to them.

use application_core::operator::ports::OperatorView as _;
use application_core::operator::{Principal, Reach, Role};
use application_core::relay::ports::Activity;
use application_core::relay::ports::{FetchRequest, LaneWrite, LeaseRequest, RelayStore as _};
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response, StatusCode};
use conformance::store::FakeStore;
use conformance::suite::Append;
use conformance::time::ManualTime;
use domain_core::delivery::State;
use domain_core::failure::{Certainty, Failure, FailureClass};
use domain_core::identity::{
    ClaimToken, EventId, LogicalDestinationId, OperatorId, TenantId, TenantScope,
};
use domain_core::permission::Permission;
use inbound_operator_http::{About, Finding};
use inbound_operator_http::{Authenticator, local, surface};
use outbound_persistence_postgres::PostgresStore;
use serde_json::Value;
use sessions_core::Host;
use sqlx::postgres::PgConnectOptions;
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

pub(crate) const TOKEN: &str = "the-one-token";
pub(crate) const OUTBOX: &str = "/internal/operations/messaging/outbox";
pub(crate) const BASE: &str = inbound_operator_http::api::BASE;

pub(crate) struct ApiHarness {
    pub(crate) store: Arc<FakeStore>,
    /// The failed event's id.
    pub(crate) event: String,
    worker: ClaimToken,
}

impl ApiHarness {
    pub(crate) async fn new() -> Self {
        let no_injected_bug = None;
        let store = FakeStore::new(Arc::new(ManualTime::default()), no_injected_bug);
        let mut transaction = store.begin();
        let events =
            ["a"; 3].map(|aggregate| transaction.append(&Append::order(aggregate)).unwrap());
        transaction.commit().unwrap();

        // The only worker leases every lane, which allows it to write to them.
        let worker = ClaimToken::from_random([1; 16]);
        let lease = LeaseRequest {
            worker: "worker-1".to_owned(),
            workers: 1,
            token: worker,
            duration: Duration::from_secs(60),
            busy: Vec::new(),
            leaving: false,
        };
        store.lease(&lease, None).await.unwrap();

        let harness = Self { store, event: events[0].clone(), worker };
        harness.exhaust(&events[0]).await;
        harness
    }

    /// Marks an event EXHAUSTED, as the relay does when the broker rejects it.
    pub(crate) async fn exhaust(&self, event: &str) {
        let (lane, position) = self.lane_and_position(event).await;
        let fetch = FetchRequest { lane, records: 100, ..FetchRequest::default() };
        // A write must name the lane's current revision.
        let read = self.store.read(&[fetch], Activity::Active).await.unwrap().lanes.remove(0);
        let entry = LaneWrite::Trouble {
            lane,
            revision: read.revision,
            position,
            state: State::Exhausted,
            failure: Failure::new(
                Certainty::NotAccepted,
                FailureClass::RecordTooLarge,
                "too large",
            ),
        };
        self.store.write(self.worker, &[entry]).await.unwrap();
    }

    /// Opens a batch with the event and never settles it, so the event stays in flight.
    pub(crate) async fn send(&self, event: &str) {
        let (lane, position) = self.lane_and_position(event).await;
        let fetch = FetchRequest { lane, records: 100, ..FetchRequest::default() };
        let revision = self.store.read(&[fetch], Activity::Active).await.unwrap().lanes[0].revision;
        let entry =
            LaneWrite::Open { batch_id: [9; 16], lane, revision, positions: vec![position] };
        self.store.write(self.worker, &[entry]).await.unwrap();
    }

    async fn lane_and_position(&self, event: &str) -> (i32, i64) {
        let details =
            self.store.event_details(&EventId::parse(event).unwrap()).await.unwrap().unwrap();
        (details.lane, details.position)
    }

    pub(crate) fn operators(&self) -> inbound_operator_http::Api {
        inbound_operator_http::Api::of_outbox(&self.store)
    }

    /// The routes behind token authentication. [`TOKEN`] grants every permission.
    pub(crate) fn authenticated(&self) -> Router {
        self.authenticated_as(Principal::owner(OperatorId::parse("ada").unwrap()))
    }

    /// The routes behind token authentication. [`TOKEN`] authenticates `principal`.
    pub(crate) fn authenticated_as(&self, principal: Principal) -> Router {
        // The fake has no sessions, and these tests use none. A store connects only when it is used.
        let unused = PostgresStore::new(PgConnectOptions::new().socket("/nonexistent"), 1);
        let session_host = Host::new(Arc::new(unused), []);
        let authenticator = Authenticator::for_one(TOKEN, principal);
        surface(self.operators(), session_host, authenticator, Arc::new(findings))
    }

    /// The routes for an operator with these permissions, optionally limited to one destination.
    pub(crate) fn with_permissions(
        &self,
        permissions: &[Permission],
        destination: Option<&str>,
    ) -> Router {
        let only = |name: &str| Reach::Only([LogicalDestinationId::parse(name).unwrap()].into());
        self.role(Role {
            permissions: permissions.iter().copied().collect(),
            destinations: destination.map_or(Reach::All, only),
            tenants: Reach::All,
        })
    }

    /// The routes for an operator with every permission, limited to one tenant.
    pub(crate) fn for_tenant(&self, tenant: &str) -> Router {
        let tenant = TenantScope::of(&TenantId::parse(tenant).unwrap());
        self.role(Role {
            permissions: Permission::ALL.iter().copied().collect(),
            destinations: Reach::All,
            tenants: Reach::Only([tenant].into()),
        })
    }

    fn role(&self, role: Role) -> Router {
        let name = OperatorId::parse("grace").unwrap();
        local(self.operators(), Principal::with_roles(name, [&role]))
    }

    /// The routes for an operator with every permission.
    pub(crate) fn owner(&self, name: &str) -> Router {
        let name = OperatorId::parse(name).unwrap();
        local(self.operators(), Principal::owner(name))
    }
}

/// One health finding of each extent: process-wide, one destination and one subscription.
fn findings() -> Vec<(About, Finding)> {
    let found = [
        (About::Whole("brokers"), "BROKER_UNAVAILABLE"),
        (About::Destination(LogicalDestinationId::parse("mail").unwrap()), "DESTINATION_CHANGED"),
        (About::Subscription("billing".to_owned()), "CONSUMER_WAITS"),
    ];
    let age_seconds = 190;
    let found = found.into_iter().map(|(about, code)| {
        let finding = Finding::new(code, &about, format!("{about} is unavailable"), age_seconds);
        (about, finding)
    });
    found.collect()
}

/// An action's request body: the required audit fields plus `members`.
pub(crate) fn action_body(members: &Value) -> Value {
    let mut body =
        serde_json::json!({ "reasonCode": "TEST", "reason": "it is a test", "reference": "INC-1" });
    body.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
    body
}

/// The body of a request that applies a *disposition*, such as `HOLD`, to the failed event. It
/// names the version that the event has after [`ApiHarness::new`], and an approval ticket.
pub(crate) fn decision(disposition: &str) -> Value {
    action_body(
        &serde_json::json!({ "disposition": disposition, "deliveryGeneration": 1, "rowVersion": 1, "approval": "CHG-1" }),
    )
}

pub(crate) fn get(path: &str) -> Request<Body> {
    Request::get(path)
        .header("authorization", format!("Bearer {TOKEN}"))
        .body(Body::empty())
        .unwrap()
}

/// An authenticated action, with `key` as its idempotency key.
pub(crate) fn post(path: &str, key: &str, body: &Value) -> Request<Body> {
    Request::post(path)
        .header("authorization", format!("Bearer {TOKEN}"))
        .header("content-type", "application/json")
        .header("idempotency-key", key)
        .body(Body::from(body.to_string()))
        .unwrap()
}

/// Sends a request, and returns the response's status and JSON body.
pub(crate) async fn call(router: &Router, request: Request<Body>) -> (StatusCode, Value) {
    let response = respond(router, request).await;
    (response.status(), response.into_body())
}

pub(crate) async fn respond(router: &Router, request: Request<Body>) -> Response<Value> {
    let (head, body) = router.clone().oneshot(request).await.unwrap().into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    Response::from_parts(head, serde_json::from_slice(&body).unwrap_or_default())
}
