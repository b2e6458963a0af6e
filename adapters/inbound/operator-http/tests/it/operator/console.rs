//! The console through the full router: sign-in, page content and action forms.
//!
//! The harness has one `EXHAUSTED` event, which failed with `RECORD_TOO_LARGE`, and fixed health
//! findings for the overview.

mod lists;
mod sign_out;

use crate::harness::{ApiHarness, TOKEN};
use application_core::operator::ports::OperatorView as _;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response, StatusCode, request};
use domain_core::delivery::State;
use domain_core::identity::EventId;
use tower::ServiceExt as _;

/// The body of an action form: the idempotency key, the event's version as it was displayed
/// (delivery generation 1, row version 1), and the justification.
pub(super) const FORM: &str = "key=k&seen=1.1&reference=INC-1&reason=it+is+a+test";

pub(super) async fn respond(
    router: &Router,
    request: request::Builder,
    body: &str,
) -> Response<String> {
    let request = request.body(Body::from(body.to_owned())).unwrap();
    let (head, body) = router.clone().oneshot(request).await.unwrap().into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    Response::from_parts(head, String::from_utf8(body.to_vec()).unwrap())
}

pub(super) fn signed_in(request: request::Builder) -> request::Builder {
    request
        .header("cookie", format!("other=x; countersign={TOKEN}"))
        .header("sec-fetch-site", "same-origin")
}

pub(super) async fn get_page(router: &Router, path: &str) -> String {
    let response = respond(router, signed_in(Request::get(path)), "").await;
    assert_eq!(response.status(), StatusCode::OK, "{path}: {}", response.body());
    response.into_body()
}

#[tokio::test]
async fn pages_render_their_expected_content() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();

    let event = &harness.event;
    for (path, parts) in [
        (
            "/console".to_owned(),
            vec![
                "Oldest undelivered",
                "POLLING_V2",
                "/console/outbox/fence",
                "BROKER_UNAVAILABLE",
                "Subscription billing is unavailable",
                "for 3 min",
                "href=\"/console/runbooks/CONSUMER_WAITS\"",
                "href=\"/console/runbooks/RECORD_TOO_LARGE\"",
                "Blocked aggregates</span><strong>1<",
                "<dt>Operator pauses</dt><dd>none<",
                "<h2>Outbox</h2>",
            ],
        ),
        (
            "/console/controls".to_owned(),
            vec!["/console/outbox/freeze", "Switch authority", "/console/actions/force_handover"],
        ),
        (
            "/console/events?state=&limit=1".to_owned(),
            vec![event, "title=\"EXHAUSTED\">Exhausted<", "/console/runbooks/RECORD_TOO_LARGE"],
        ),
        ("/console/events?state=SKIPPED".to_owned(), vec!["No events match."]),
        (
            "/console/events?before=yesterday".to_owned(),
            vec!["INVALID_REQUEST", "In this state since before: must be a date"],
        ),
        (
            format!("/console/events/{event}"),
            vec![
                "Timeline",
                "/console/runbooks/RECORD_TOO_LARGE",
                "/skip\"",
                "countersign events show",
            ],
        ),
        (
            format!("/console/events/{event}/skip"),
            vec!["Abandons this event permanently.", "value=\"1.1\"", "--approval APPROVAL"],
        ),
        (
            "/console/outbox/fence?kind=SCOPE&name=a%20%3Cb%3E".to_owned(),
            vec!["aggregates pause 'a &lt;b&gt;'"],
        ),
        ("/console/outbox/epoch".to_owned(), vec!["freeze appends first"]),
        (
            "/console/select/skip?failure=RECORD_TOO_LARGE&tenant=".to_owned(),
            vec!["countersign events skip --all --failure RECORD_TOO_LARGE --reference REFERENCE"],
        ),
        ("/console/inbox".to_owned(), vec!["No records are held."]),
        (
            "/console/scopes".to_owned(),
            vec![event, "EXHAUSTED", "Blocked by", "/console/runbooks/RECORD_TOO_LARGE"],
        ),
        ("/console/bulk".to_owned(), vec!["No bulk actions yet", "countersign bulk list"]),
        ("/console/replays".to_owned(), vec!["No replays yet", "/console/replays/count\""]),
        (
            "/console/replays/count?consumer=billing&anew=true&events=e-1++e-2&partition=3"
                .to_owned(),
            vec![
                "replay count billing --reprocess --event e-1 --event e-2 --topic TOPIC --partition 3 --reference",
                "<option value=\"true\" selected>",
            ],
        ),
        ("/console/audit?operator=nobody".to_owned(), vec!["No audit rows match."]),
    ] {
        let page = get_page(&router, &path).await;
        for part in parts {
            assert!(page.contains(part), "{path} lacks {part}\n{page}");
        }
        // The Content Security Policy would block inline styles and scripts.
        assert!(!page.contains(" style=") && !page.contains("<script>"), "{path}\n{page}");
    }

    let overview = get_page(&router, "/console").await;
    assert!(!overview.contains("Freeze appends") && !overview.contains("Switch authority"));

    // Unknown and malformed paths get an HTML error page.
    for path in [
        "/console/nothing",
        "/console/runbooks/NOTHING",
        "/console/runbooks/..%2FREADME.md",
        "/console/events/nobody",
        "/console/events/a%20b%2Fc",
        "/console/bulk/none",
        "/console/replays/none",
        "/console/replays/%3Cb%3E/begin",
        "/console/bulk/%3Cb%3E%00",
        "/console/bulk/%3Cb%3E/approve",
        "/console/outbox/delete",
    ] {
        let response = respond(&router, signed_in(Request::get(path)), "").await;
        assert_eq!(response.status(), StatusCode::NOT_FOUND, "{path}");
        assert!(response.body().contains("<h1>"), "{path}");
    }
}

#[tokio::test]
async fn root_leads_only_browsers_to_the_console() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();

    let browser = Request::get("/").header("accept", "text/html,application/xml;q=0.9,*/*;q=0.8");
    let response = respond(&router, browser, "").await;
    assert_eq!(response.status(), StatusCode::SEE_OTHER);
    assert_eq!(response.headers()["location"], "/console");

    let response = respond(&router, Request::get("/").header("accept", "*/*"), "").await;
    assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn requires_sign_in_and_returns_to_the_requested_page() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let wanted = "/console/events?state=HOLD";
    let sign_in_page = respond(&router, Request::get(wanted), "").await;
    assert_eq!(sign_in_page.status(), StatusCode::UNAUTHORIZED);
    assert!(
        sign_in_page.body().contains(&format!("name=\"to\" value=\"{wanted}\"")),
        "{}",
        sign_in_page.body()
    );

    let policy = sign_in_page.headers()["content-security-policy"].to_str().unwrap();
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));
    let sign_in = |token: &str, to: &str| {
        let form = format!("token={token}&to={to}");
        let request = Request::post("/console/sign-in").header("sec-fetch-site", "same-origin");
        let router = router.clone();
        async move { respond(&router, request, &form).await }
    };
    assert_eq!(sign_in("other", wanted).await.status(), StatusCode::UNAUTHORIZED);

    // Sign-in redirects only to a page of the console.
    for (to, location) in [
        ("/console/events?state=HOLD", wanted),
        ("https://elsewhere.example/console", "/console"),
        ("//elsewhere.example/console", "/console"),
        ("/console%0d%0aSet-Cookie:a=b", "/console"),
        ("", "/console"),
    ] {
        let response = sign_in(TOKEN, to).await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER, "{to}");
        assert_eq!(response.headers()["location"], location, "{to}");
        let cookie = response.headers()["set-cookie"].to_str().unwrap();
        assert!(cookie.contains("HttpOnly; SameSite=Strict"), "{cookie}");
    }

    // Form input survives an expired session.
    let signed_out =
        Request::post("/console/outbox/freeze").header("sec-fetch-site", "same-origin");
    let signed_out = respond(&router, signed_out, FORM).await;
    assert!(signed_out.body().contains("reason=it+is+a+test"), "{}", signed_out.body());

    let filtered = "/console/select/requeue?failure=RECORD_TOO_LARGE";
    let signed_out = Request::post(filtered).header("sec-fetch-site", "same-origin");
    let signed_out = respond(&router, signed_out, FORM).await;
    assert!(signed_out.body().contains("failure=RECORD_TOO_LARGE"), "{}", signed_out.body());

    // A cross-site link arrives without the `SameSite` cookie, so the page reloads itself.
    let link = Request::get(wanted).header("sec-fetch-site", "cross-site");
    assert!(respond(&router, link, "").await.body().contains("http-equiv=\"refresh\""));

    // The API takes no cookie.
    let api = signed_in(Request::get("/internal/operations/messaging/outbox"));
    assert_eq!(respond(&router, api, "").await.status(), StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn a_form_applies_once_and_only_to_the_displayed_version() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let event = EventId::parse(&harness.event).unwrap();
    let action_form =
        |action: &str| signed_in(Request::post(format!("/console/events/{event}/{action}")));
    let state = async || harness.store.event_details(&event).await.unwrap().unwrap().delivery.state;

    // A form from another site or of unknown origin is rejected.
    for (name, value) in
        [("sec-fetch-site", "same-site"), ("origin", "http://other.example"), ("x-no", "site")]
    {
        let other = Request::post(format!("/console/events/{event}/hold"))
            .header("cookie", format!("countersign={TOKEN}"))
            .header("host", "here.example")
            .header(name, value);
        assert_eq!(respond(&router, other, FORM).await.status(), StatusCode::FORBIDDEN);
    }

    // A skip without an approval is rejected, and the page keeps the form's input.
    let refused = respond(&router, action_form("skip"), FORM).await;
    assert_eq!(refused.status(), StatusCode::UNPROCESSABLE_ENTITY);
    for kept in ["NO_APPROVAL", "value=\"it is a test\"", "value=\"k\"", "--reason 'it is a test'"]
    {
        assert!(refused.body().contains(kept), "{kept}\n{}", refused.body());
    }

    let invalid_key =
        respond(&router, action_form("hold"), &FORM.replace("key=k", "key=%01")).await;
    assert_eq!(invalid_key.status(), StatusCode::BAD_REQUEST);
    assert_eq!(state().await, State::Exhausted);

    // Submitting the same form twice performs one action.
    let action_count = harness.store.acts();
    for _ in 0..2 {
        let done = respond(&router, action_form("hold"), FORM).await;
        assert_eq!(done.status(), StatusCode::SEE_OTHER, "{}", done.body());
        assert_eq!(done.headers()["location"], format!("/console/events/{event}#latest"));
    }
    assert_eq!((state().await, harness.store.acts()), (State::Hold, action_count + 1));

    // A form with a stale version is rejected, and the page shows the current version.
    let stale = respond(&router, action_form("requeue"), &FORM.replace("key=k", "key=other")).await;
    assert_eq!(stale.status(), StatusCode::PRECONDITION_FAILED);
    assert!(stale.body().contains("generation 1, version 2"), "{}", stale.body());

    let page = get_page(&router, &format!("/console/events/{event}")).await;
    assert!(page.contains("it is a test (INC-1)") && page.contains("id=\"latest\""), "{page}");
}

/// The filter survives a validation error, and the preview shows it.
#[tokio::test]
async fn a_bulk_form_keeps_its_filter() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let filtered = "/console/select/requeue?failure=RECORD_TOO_LARGE";
    let refused = format!("{FORM}&canary=ten");
    let refused = respond(&router, signed_in(Request::post(filtered)), &refused).await;
    assert_eq!(refused.status(), StatusCode::BAD_REQUEST);

    let link_with_filter = "href=\"?failure=RECORD_TOO_LARGE\"";
    assert!(refused.body().contains(link_with_filter), "{}", refused.body());
    let selected = respond(&router, signed_in(Request::post(filtered)), FORM).await;
    let selection = selected.headers()["location"].to_str().unwrap();
    let page = get_page(&router, selection).await;
    assert!(page.contains("1 aggregate: failure RECORD_TOO_LARGE"), "{page}");
}

#[tokio::test]
async fn shows_a_payload_only_after_a_reason_is_given() {
    let harness = ApiHarness::new().await;
    let router = harness.authenticated();
    let event = &harness.event;
    let details = get_page(&router, &format!("/console/events/{event}")).await;
    assert!(details.contains("Read payload") && !details.contains("<pre"), "{details}");
    assert!(details.contains("appended</span> by <strong>shop</strong>"), "{details}");

    let location = format!("/console/events/{event}/payload");
    let form = get_page(&router, &location).await;
    assert!(form.contains("classifies as internal") && !form.contains("<pre"), "{form}");

    let without_reason = respond(&router, signed_in(Request::post(&location)), "key=k").await;
    assert_eq!(without_reason.status(), StatusCode::BAD_REQUEST);
    let shown = respond(&router, signed_in(Request::post(&location)), FORM).await;
    assert_eq!(shown.status(), StatusCode::OK);
    assert_eq!(shown.headers()["cache-control"], "no-store");
    assert!(shown.body().contains("<pre>{}</pre>"), "{}", shown.body());

    let details = get_page(&router, &format!("/console/events/{event}")).await;
    assert!(details.contains("read_payload"), "{details}");
}

#[tokio::test]
async fn a_form_error_names_and_marks_its_field() {
    let harness = ApiHarness::new().await;
    let form = signed_in(Request::post("/console/select/requeue"));
    let response =
        respond(&harness.authenticated(), form, "key=k&reference=INC+1&reason=test&canary=ten")
            .await;
    assert_eq!(response.status(), StatusCode::BAD_REQUEST);

    let page = response.body();
    for error in [
        "Canary size: must be an integer of at least 0",
        "Incident or change: must be a ticket or URL",
    ] {
        assert!(page.contains(error), "{error}\n{page}");
    }
    assert_eq!(page.matches("aria-invalid").count(), 2, "{page}");
}

#[tokio::test]
async fn serves_every_runbook_with_working_links() {
    let router = ApiHarness::new().await.authenticated();
    let index = get_page(&router, "/console/runbooks").await;
    assert!(index.contains("Sign out"), "{index}");

    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../runbooks");
    for file in std::fs::read_dir(folder).unwrap() {
        // The API's `runbook` field has this form. No cookie is sent: sign-in itself may be broken.
        let path = format!("/console/runbooks/{}", file.unwrap().file_name().display());
        let response = respond(&router, Request::get(&path), "").await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");

        let policy = response.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'"), "{path}");
        let page = response.body();
        assert!(!page.contains(" style=") && !page.contains("Sign out"), "{page}");
        assert_eq!(page.matches("<h1").count(), 1, "{path}");

        let article = page.split_once("<article").unwrap().1;
        for link in article.split("href=\"").skip(1) {
            let link = link.split_once('"').unwrap().0;
            if link.starts_with("https://") {
                continue;
            }
            let (target, anchor) = link.split_once('#').unwrap_or((link, "main"));
            let target = get_page(&router, if target.is_empty() { &path } else { target }).await;
            assert!(target.contains(&format!("id=\"{anchor}\"")), "{path} links to {link}");
        }
    }
}
