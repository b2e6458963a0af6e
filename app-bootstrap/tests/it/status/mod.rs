//! `countersign status` and the console name each problem of a deployment with its next step, and
//! `status` succeeds only if there is none. `DOWN` means that no relay runs. The last test checks
//! the top-level help.
//!
//! `TROUBLE` means that an event has failed, and `FROZEN` that appends are rejected.

mod administration;
mod progress;
mod recovery;

mod locks;

use crate::EXIT_UNHEALTHY;
use crate::app::{TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{query_column, run_audited};
use crate::operator::actions::operator_api;
use crate::relay::scale::http_get;
use crate::wire::{append, sql};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

/// The status as JSON. Its exit code always agrees with it.
pub(crate) fn status(app: &TestApp) -> Value {
    let output = app.output(&["status", "--json"]);
    let status: Value =
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let exit = if codes(&status).is_empty() { 0 } else { EXIT_UNHEALTHY };
    assert_eq!(output.status.code(), Some(exit), "{status}");
    assert_eq!(status["healthy"], exit == 0);
    status
}

fn codes(status: &Value) -> Vec<&str> {
    let problems = status["problems"].as_array().unwrap().iter();
    problems.map(|problem| problem["code"].as_str().unwrap()).collect()
}

/// Waits until the status has exactly these problems, and no relay is starting.
pub(crate) async fn await_status_problems(app: &TestApp, wanted: &[&str]) -> Value {
    eventually(&format!("status shows {wanted:?}"), async || {
        let status = status(app);
        println!("{:?}", codes(&status));
        let is_starting = status["notices"].to_string().contains("RELAY_STARTING");
        (codes(&status) == wanted && !is_starting).then_some(status)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn follows_a_relay_and_a_failed_event_in_cli_and_console() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    app.append(0..2).await;
    let down = status(&app);
    assert_eq!(codes(&down), ["DOWN"]);
    assert_eq!(down["destinations"][0]["state"], "UNSERVED");
    assert_eq!(down["destinations"][0]["pending"], 2);
    assert!(app.run(&["outbox", "status"]).starts_with("! DOWN"));

    let mut serving = app.serve_fast();
    let api = operator_api(&serving).await;
    let healthy = await_status_problems(&app, &[]).await;
    let name = healthy["relays"][0]["name"].as_str().unwrap();
    assert!(name.ends_with(&format!(":{}", serving.id())), "{healthy}");

    assert_watch_ends_with_its_reader(&app);
    assert_unchanged_report_writes_nothing(&app).await;

    // The empty payload violates the schema, so the event fails.
    append(&app, "shop.order.placed", "bad", "a", "{}").await;
    let failed = await_status_problems(&app, &["TROUBLE"]).await;
    assert_eq!(failed["destinations"][0]["failed"], 1);

    assert_remote_status_shows_the_failure(&app, &api, name);
    assert_console_shows_the_failure(&app, &api, name);

    skip_with_an_issue_number_and_a_url(&app);
    await_status_problems(&app, &[]).await;

    run_audited(&app, "outbox freeze");
    await_status_problems(&app, &["FROZEN"]).await;
    run_audited(&app, "outbox unfreeze");
    serving.kill();
    assert_eq!(await_status_problems(&app, &["DOWN"]).await["relays"], json!([]));
}

/// A watch prints one line per second, and exits once its output is closed.
fn assert_watch_ends_with_its_reader(app: &TestApp) {
    let mut watch = app.command(&["status", "--json", "--watch", "1"]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    for line in lines.take(2) {
        let status: Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert_eq!(status["contracts"][0]["name"], "shop.order.placed");
    }
    assert!(watch.wait().unwrap().success());
}

/// Each relay reports its state in a row of `outbox_process`. Repeating the last report must not
/// write that row, whose `xmin` changes whenever it is written.
async fn assert_unchanged_report_writes_nothing(app: &TestApp) {
    let version = "SELECT xmin::text FROM countersign.outbox_process";
    let repeat = "SELECT countersign.report_process(token, name, version, blocked, findings, '{9}') FROM countersign.outbox_process";
    eventually("an unchanged report writes nothing", async || {
        let before = query_column(app, version).await.pop()?;
        sql(app, repeat).await;
        (query_column(app, version).await == [before]).then_some(())
    })
    .await;
}

/// Through the operator API, the suggested commands name the server too. `api` has the environment
/// variables with its URL and token, and `name` is the relay's.
fn assert_remote_status_shows_the_failure(app: &TestApp, api: &[(String, String); 2], name: &str) {
    let [(_, server_url), (token_variable, token)] = api;
    let mut remote = app.command(&["status", "--server", server_url]);
    let remote = remote.env(token_variable, token).output().unwrap();
    let text = String::from_utf8(remote.stdout).unwrap();
    println!("{text}");
    assert_eq!(remote.status.code(), Some(EXIT_UNHEALTHY), "{text}");

    for part in [
        "! Failed events need an operator. (TROUBLE",
        &format!("next: countersign events causes --server {server_url}"),
        "runbook: runbooks/TROUBLE.md",
        name,
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

/// The console offers a link instead of a command.
fn assert_console_shows_the_failure(app: &TestApp, api: &[(String, String); 2], name: &str) {
    for path in ["/console", "/console/deployment"] {
        let page = http_get(api, path);
        assert!(page.contains("<strong>Failed events need an operator.</strong>"), "{page}");
        assert!(page.contains("href=\"/console/events\">Show the failed events"), "{page}");
        assert!(!page.contains("countersign events list"), "{page}");
    }

    let page = http_get(api, "/console/deployment");
    for part in [name, &app.topic, "shop.order.placed"] {
        assert!(page.contains(part), "{part}: {page}");
    }
}

/// Skips the event `bad`. A reference and an approval may be an issue number or a URL.
fn skip_with_an_issue_number_and_a_url(app: &TestApp) {
    let url = "https://tickets.example.com/browse/CHG-12?focus=7#comment";
    app.run(&[
        "events",
        "skip",
        "bad",
        "--reference",
        "#4711",
        "--reason",
        "a test",
        "--approval",
        url,
    ]);

    let audit = app.run(&["audit", "list", "--reference", "#4711"]);
    assert!(audit.contains("a test (#4711)") && audit.contains(url), "{audit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn shows_a_relay_that_cannot_start_without_its_brokers() {
    let app = TestApp::ready().await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let brokers = app.brokers.replace(',', "\", \"");
    app.edit(&brokers, &silent.local_addr().unwrap().to_string());

    let _serving = app.serve_fast();
    let status = eventually("the outage is shown", async || {
        let status = status(&app);
        codes(&status).contains(&"BROKER_UNAVAILABLE").then_some(status)
    })
    .await;
    assert!(!codes(&status).contains(&"DOWN"), "{status}");
    assert_eq!(status["problems"][0]["relays"][0], status["relays"][0]["name"]);
}

/// With the relay's database user, `status` lacks the operator's privileges, and reports that as
/// `STORE_REFUSED`. If the database does not exist, it fails without printing a status.
#[tokio::test(flavor = "multi_thread")]
async fn is_not_healthy_about_parts_that_it_cannot_read() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let user = |role: &str| format!("{}_{role}:", app.topic);
    app.edit(&user("operator"), &user("relay"));
    assert_eq!(codes(&status(&app)), ["DOWN", "STORE_REFUSED"]);

    app.edit(&format!("/{}\"", app.topic), "/no_such_database\"");
    let output = app.output(&["status"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(output.stdout.is_empty());
}

#[test]
fn help_groups_every_command_and_starts_with_the_first_four() {
    let help = Command::new(testkit::built("countersign")).arg("--help").output();
    let help = String::from_utf8(help.unwrap().stdout).unwrap();
    println!("{help}");

    let (commands, _) = help.split_once("\nOptions:").unwrap();
    // A command's line is indented by two spaces, and its continuation lines by more.
    let names = |text: &str| -> Vec<String> {
        let lines = text.lines().filter_map(|line| line.strip_prefix("  "));
        lines
            .filter(|line| !line.starts_with(' '))
            .map(|line| line.split(' ').next().unwrap().to_owned())
            .collect()
    };
    let mut listed = names(commands);
    assert_eq!(listed[..4], ["init", "dev", "serve", "status"]);

    let (_, other) = commands.split_once("\nOther:").unwrap();
    assert_eq!(names(other), ["journal", "cards", "completions", "manual"]);
    let cli = <app_bootstrap::commands::Cli as clap::CommandFactory>::command();
    let mut all: Vec<_> = cli.get_subcommands().map(clap::Command::get_name).collect();
    all.sort_unstable();
    listed.sort_unstable();
    assert_eq!(listed, all);
}
