//! An operator action normally needs tickets: a reference, a reason and, if it is destructive, an
//! approval. In development it needs none, and the console of `dev` shows payloads. That takes a
//! development profile, and the row of `outbox_development` with which `dev` marks its database.

use super::dev_subscriptions::{dev, event_page, subscribed};
use crate::EXIT_REJECTED;
use crate::app::{Serving, TestApp};
use crate::inbox::topics::fixture::{await_row_count, query_column};
use crate::operator::actions::operator_api;
use crate::receiver::append;
use crate::relay::scale::http_get;
use crate::wire::sql;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

const EXIT_USAGE: i32 = 2;
const UNMARK: &str = "DELETE FROM countersign.outbox_development";

/// A running `dev` with one held record of each of the aggregates `bad-0` and `bad-1`. A held
/// record is one that the receiver rejected. The third value has the records' names.
async fn with_held_records() -> (TestApp, Serving, Vec<String>) {
    let default_settings = "";
    let (app, receiver) = subscribed(default_settings).await;
    receiver.answer(|_, _| "422 No");
    let dev = dev(&app).await;
    let (events, aggregates) = (2, 2);
    append(&app, "bad", events, aggregates).await;
    await_row_count(&app, "inbox_hold WHERE trouble IS NOT NULL", 2).await;

    let listed = app.run(&["inbox", "list"]);
    let records = listed.lines().filter_map(|line| line.split(' ').next());
    let records = records.filter(|word| word.starts_with("billing:")).map(str::to_owned).collect();
    (app, dev, records)
}

/// The reference, reason and approval of each of an action's audit entries.
async fn audited_tickets(app: &TestApp, condition: &str) -> Vec<String> {
    let query = format!(
        "SELECT concat_ws(' ', reference, reason, approval) FROM countersign.outbox_audit \
          WHERE {condition} ORDER BY number"
    );
    query_column(app, &query).await
}

/// Runs a command that must fail with a usage error, and returns the options that it asks for.
fn demanded_options(mut command: std::process::Command) -> Vec<String> {
    let output = command.output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(EXIT_USAGE), "{message}");

    let options = message.lines().filter(|line| line.starts_with("  --"));
    options.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect()
}

/// What happened when a form of the console was submitted with the tickets left blank.
#[derive(Debug, PartialEq)]
struct BlankForm {
    form_requires_reference: bool,
    status: u16,
}

async fn skip_without_tickets(process: &Serving, record: &str) -> BlankForm {
    submit_without_tickets(process, &format!("/console/inbox/{record}/skip")).await
}

async fn submit_without_tickets(process: &Serving, path: &str) -> BlankForm {
    let api = operator_api(process).await;
    let form = http_get(&api, path);

    // The form sends back the version of the data that it showed.
    let version = form.split_once(r#"name="seen" value=""#).unwrap().1.split('"').next().unwrap();
    let [(_, url), (_, token)] = &api;
    let response = post_form(url, token, path, &format!("seen={version}&reference=&reason="));

    BlankForm {
        form_requires_reference: form.contains(r#"name="reference" required"#),
        status: response.split(' ').nth(1).unwrap().parse().unwrap(),
    }
}

fn post_form(url: &str, token: &str, path: &str, body: &str) -> String {
    let address = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let length = body.len();
    write!(
        stream,
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nCookie: countersign={token}\r\n\
         Sec-Fetch-Site: same-origin\r\nContent-Type: application/x-www-form-urlencoded\r\n\
         Content-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    )
    .unwrap();

    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cli_fills_in_what_is_missing_only_for_development() {
    let (app, dev, records) = with_held_records().await;

    // Each missing ticket is audited as `development`.
    app.run(&["inbox", "skip", &records[0]]);
    app.run(&["subscriptions", "pause", "billing", "--reason", "lunch"]);
    let skipped = audited_tickets(&app, "approval IS NOT NULL").await;
    assert_eq!(skipped, ["development development development"]);
    assert_eq!(audited_tickets(&app, "act = 'pause_subscription'").await, ["development lunch"]);

    // Discarding many still needs a second person.
    let bulk = app.output(&["inbox", "skip", "--all", "--no-input"]);
    assert!(String::from_utf8_lossy(&bulk.stderr).contains("approve"), "{bulk:?}");
    await_row_count(&app, "inbox_hold", 1).await;

    // All tickets are needed through the API, without a profile, and with a production profile.
    let skip = ["inbox", "skip", &records[1]];
    let all = ["--reference", "--reason", "--approval"];
    let mut remote = app.command(&skip);
    remote.envs(operator_api(&dev).await);
    assert_eq!(demanded_options(remote), all);

    let database = "secret://env/DATABASE_URL";
    let mut without_profile = app.command(&["inbox", "--database", database, "skip", &records[1]]);
    let elsewhere = tempfile::tempdir().unwrap();
    without_profile.current_dir(&elsewhere);
    assert_eq!(demanded_options(without_profile), all);

    let production = "environment = 'production'\ndatabase = 'secret://env/DATABASE_URL'\n\
                      [destinations.shop-events]\nbroker = 'postgresql'";
    std::fs::write(app.path().join("production.toml"), production).unwrap();
    let mut in_production = app.command(&skip);
    in_production.args(["--profile", "production.toml"]);
    in_production.env("DATABASE_URL", format!("{}?sslmode=disable", app.url));
    assert_eq!(demanded_options(in_production), all);

    // They are also needed in a database that `dev` has not marked.
    sql(&app, UNMARK).await;
    assert_eq!(demanded_options(app.command(&skip)), all);
    let partly = [&skip[..], &["--reason", "lunch"]].concat();
    assert_eq!(demanded_options(app.command(&partly)), ["--reference", "--approval"]);
    assert_eq!(demanded_options(app.command(&["outbox", "freeze"])), all[..2]);

    let unapproved = [&partly[..], &["--reference", "INC-1"]].concat();
    assert_eq!(app.output(&unapproved).status.code(), Some(EXIT_REJECTED));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_of_dev_retries_all_held_records_without_tickets() {
    let (app, dev, _) = with_held_records().await;
    let submitted = submit_without_tickets(&dev, "/console/select-records/retry").await;
    assert_eq!(submitted, BlankForm { form_requires_reference: false, status: 303 });
    assert_eq!(audited_tickets(&app, "act = 'apply_bulk'").await, ["development development"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_of_dev_shows_contents_and_asks_for_no_tickets() {
    let (app, dev, records) = with_held_records().await;
    // Whether a page shows the payload and the receiver's response. It must show both or neither.
    let shows_contents = |page: &str| {
        let shown = ["&quot;customer&quot;: &quot;Ada&quot;", "private text"]
            .map(|text| page.contains(text));
        assert!(shown[0] == shown[1] && page.contains("cache-control: no-store"), "{page}");
        shown[0]
    };
    assert!(shows_contents(&event_page(&app, &dev, "bad-0").await));
    // In development, showing a payload is no audited read.
    assert_eq!(audited_tickets(&app, "permission = 'outbox:payload'").await, [""; 0]);

    let accepted = BlankForm { form_requires_reference: false, status: 303 };
    assert_eq!(skip_without_tickets(&dev, &records[0]).await, accepted);
    let skipped = audited_tickets(&app, "approval IS NOT NULL").await;
    assert_eq!(skipped, ["development development development"]);

    sql(&app, UNMARK).await;
    assert!(!shows_contents(&event_page(&app, &dev, "bad-0").await));
    let rejected = BlankForm { form_requires_reference: true, status: 400 };
    assert_eq!(skip_without_tickets(&dev, &records[1]).await, rejected);
    dev.stop().await;

    // `serve` shows no contents even in a marked database.
    sql(&app, "INSERT INTO countersign.outbox_development DEFAULT VALUES").await;
    let serving = app.serve();
    for aggregate in ["bad-0", "bad-1"] {
        assert!(!shows_contents(&event_page(&app, &serving, aggregate).await));
    }
}
