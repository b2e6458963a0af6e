//! An operator can recover from a deleted topic or a restored database with only the commands that
//! `countersign status` prints. Reconciliation is the job that finds lost events, and reports a
//! record without an event as `UNEXPLAINED`.

use super::await_status_problems;
use crate::app::{Serving, TestApp, eventually};
use crate::history::verify::use_least_privilege;
use crate::inbox::topics::fixture::{Billing, await_row_count, await_subscription, recreate};
use crate::wire::append;
use crate::{EXIT_REJECTED, EXIT_UNHEALTHY};
use serde_json::json;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

const ORDER: &str = r#"{"customer": "Ada", "total": "1", "lines": []}"#;

/// Runs the printed commands, with its own values for their placeholders.
struct OnCall<'a> {
    app: &'a TestApp,
    /// The relay that a step has started.
    relay: Option<Serving>,
    /// The output of the steps.
    output: String,
}

impl<'a> OnCall<'a> {
    fn new(app: &'a TestApp) -> Self {
        Self { app, relay: None, output: String::new() }
    }

    /// Runs the steps of the first problem that `status` prints, until it exits with 0. Keeps
    /// polling instead if the steps only display progress, or are the ones that it has just run.
    async fn resolve(&mut self) {
        let (app, mut previous_steps) = (self.app, Vec::<String>::new());
        loop {
            let steps = eventually("a step or a healthy status", async || {
                let output = app.output(&["status"]);
                let text = String::from_utf8(output.stdout).unwrap();
                println!("{text}");
                if output.status.success() {
                    return Some(Vec::new());
                }

                // The first problem is the second paragraph.
                let problem = text.split("\n\n").nth(1).unwrap();
                assert!(problem.contains("\n  runbook: runbooks/"), "{text}");
                let steps: Vec<_> = problem.lines().filter_map(suggested_command).collect();

                // An audited command has the placeholder `INCIDENT` for its reference.
                let changes_state =
                    |step: &String| step.contains("INCIDENT") || step.ends_with(" serve");

                // A repair covers only the events that were listed when it ran.
                let is_new = steps != previous_steps || problem.contains("EVENTS_MISSING");
                (steps.iter().any(changes_state) && is_new).then_some(steps)
            })
            .await;

            if steps.is_empty() {
                return;
            }

            for step in &steps {
                self.run(step).await;
            }
            previous_steps = steps;
        }
    }

    async fn run(&mut self, step: &str) {
        // `REPORT` stands for the id of the last verification report in the output.
        let report = self.output.rsplit_once("--report ").map(|(_, rest)| rest);
        let report = report.and_then(|rest| rest.split(' ').next());
        let step = step
            .replace("REPORT", report.unwrap_or_default())
            .replace("INCIDENT", "#4711")
            .replace("events republish", "events republish --no-input");

        match step.split(' ').collect::<Vec<_>>()[..] {
            ["kafka-topics.sh", .., "--topic", topic, "--partitions", count] => {
                self.app.create_topic(topic, count.parse().unwrap()).await;
            }
            ["countersign", "serve"] => self.relay = Some(self.app.serve_fast()),
            ["countersign", ref arguments @ ..] => {
                let output = self.app.output(arguments);
                // A verification fails if it finds a loss, and a repair is rejected if its events
                // have arrived meanwhile.
                let allowed = match arguments {
                    ["outbox", "verify", ..] => EXIT_UNHEALTHY,
                    ["reconciliation", "repair", ..] => EXIT_REJECTED,
                    _ => 0,
                };
                assert!(
                    output.status.success() || output.status.code() == Some(allowed),
                    "{step}: {output:?}"
                );

                self.output += &String::from_utf8(output.stdout).unwrap();
            }
            _ => panic!("{step}"),
        }
    }
}

/// The command that a line of `status` suggests, if any.
fn suggested_command(line: &str) -> Option<String> {
    let step = line.strip_prefix("  next: ").or(line.strip_prefix("  then: "))?;
    let (command, _comment) = step.split_once("  # ")?;
    Some(command.to_owned())
}

/// A destination with one partition and a webhook subscription.
/// The product runs with its documented roles.
async fn app() -> (TestApp, Billing) {
    let app = TestApp::migrated().await;
    recreate(&app, 1).await;
    app.prepare();
    use_least_privilege(&app).await;
    let billing = Billing::subscribe(&app, "").await;
    (app, billing)
}

fn ids(numbers: RangeInclusive<u32>) -> BTreeSet<String> {
    numbers.map(|number| format!("e-{number}")).collect()
}

/// Appends events to one aggregate.
async fn append_all(app: &TestApp, numbers: RangeInclusive<u32>) {
    for number in numbers {
        append(app, "shop.order.placed", &format!("e-{number}"), "a", ORDER).await;
    }
}

/// The last step of every runbook.
async fn assert_healthy_and_reconciled(app: &TestApp) {
    await_status_problems(app, &[]).await;
    app.run(&["reconciliation", "status"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_restored_with_the_printed_commands() {
    let (app, billing) = app().await;
    let _serving = app.serve_fast();
    append_all(&app, 1..=3).await;
    billing.receives(3).await;
    await_subscription(&app, json!({"state": "ACTIVE", "lag": 0})).await;

    // Wait until reconciliation knows the original topic.
    await_row_count(&app, "outbox_account WHERE incarnation = 1", 1).await;

    app.kafka().delete().await;
    append_all(&app, 4..=6).await;
    let broken = await_status_problems(&app, &["DESTINATION_MISSING", "CONSUMER_WAITS"]).await;
    assert_eq!(broken["destinations"][0]["state"], "STALLED");

    await_subscription(&app, json!({"state": "STALLED"})).await;
    // The stall's reason must be in the database too, since a Rust consumer can report it nowhere
    // else.
    await_row_count(&app, "inbox_partition WHERE reason IS NOT NULL", 1).await;

    OnCall::new(&app).resolve().await;
    billing.receives(6).await;
    billing.assert_order();
    await_row_count(&app, "outbox_waiting", 0).await;
    let verified = app.run(&["outbox", "verify", "--destination", "shop-events"]);
    assert!(verified.contains(" 6  found"), "{verified}");
    assert_healthy_and_reconciled(&app).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_database_is_resolved_with_the_printed_commands() {
    let (mut app, billing) = app().await;
    let serving = app.serve_fast();
    append_all(&app, 1..=2).await;
    billing.receives(2).await;
    await_row_count(&app, "outbox_account WHERE incarnation = 1", 1).await;
    assert_eq!(serving.stop().await, Some(0));

    // Two events are pending in the backup, and two more are committed after it.
    append_all(&app, 3..=4).await;
    let (server, backup) = (testkit::postgres::server(), format!("{}_backup", app.topic));
    testkit::postgres::create(&server, &backup, &app.topic).await;

    // The receiver is down, so the subscription reads e-3 to e-6 and saves them in `inbox_hold` for
    // a retry. The backup lacks those four inbox rows, and its outbox lacks e-5 and e-6, whose
    // records become `UNEXPLAINED`.
    billing.respond(|_| 503);
    append_all(&app, 5..=6).await;

    let serving = app.serve_fast();
    await_row_count(&app, "outbox_waiting", 0).await;
    await_row_count(&app, "inbox_hold", 4).await;
    assert_eq!(serving.stop().await, Some(0));

    billing.respond(|_| 200);

    // Restore the backup, by switching to its database.
    app.edit(&format!("/{}\"", app.topic), &format!("/{backup}\""));
    app.url = testkit::postgres::url(&server, &backup);

    // Only an operator knows that it is not a copy, so `status` names the claim but offers no step.
    let status = String::from_utf8(app.output(&["status"]).stdout).unwrap();
    assert!(status.contains("DATABASE_COPY"), "{status}");
    testkit::service::billing::run_audited(&app, "outbox claim --approval CHG-1");

    let mut on_call = OnCall::new(&app);
    on_call.resolve().await;
    let unexplained = on_call.output.lines().filter_map(|line| {
        let mut words = line.strip_prefix("UNEXPLAINED ")?.split_whitespace();
        words.next().map(str::to_owned)
    });
    assert_eq!(unexplained.collect::<BTreeSet<_>>(), ids(5..=6));

    billing.receives(6).await;
    assert_eq!(billing.ids(), ids(1..=6));
    billing.assert_order();
    assert_healthy_and_reconciled(&app).await;
}
