//! An operator who reads the product's status and runs the commands that the runbooks give for it.
//!
//! Invariant: the operator acts only on what the product reports. A loss that the product does not
//! report is never repaired, and so fails the run.

use super::application::Ids;
use super::database::Sql;
use super::system::SystemUnderTest;
use serde_json::Value;
use std::time::{Duration, Instant};
use testkit::service::billing::REASON;

/// The index in `webhooks` of the subscription that has a dead-letter topic.
const DEAD_LETTERING: usize = 1;

/// Notices that stay for a fixed time after an incident and need no action.
const NOTICES: [&str; 2] = ["DEAD_LETTER", "TOPIC_RECREATED"];

/// How long resent events have to arrive before the repair is repeated.
const REPAIR_INTERVAL: Duration = Duration::from_secs(15);

/// The status that the product reports.
pub(super) struct Status {
    /// Whether the topic is still being verified, so that a loss may not be listed yet.
    is_verifying: bool,
    /// Each process's readiness; null if it does not answer.
    processes: Vec<Value>,
    subscriptions: Vec<Value>,
    /// Reconciliation's accounts for production's destination. Each compares the committed events
    /// with the topic, or with what one subscription has applied.
    accounts: Vec<Value>,
    /// The events that are missing, and the *unexplained* records, which have no event.
    discrepancies: Vec<Value>,
    /// The discrepancies that an operator has accepted.
    acknowledged: Vec<Value>,
}

impl Status {
    /// Collects the status of the processes, the subscriptions and the destination `shop-events`.
    pub(super) fn read(system: &SystemUnderTest) -> Self {
        // Read first, so that the lists below include the results of a finished verification.
        let deployment = system.query("status").pop().expect("`status` answers");
        let mut problems = deployment["problems"].as_array().unwrap().iter();
        let is_verifying = problems.any(|problem| {
            problem["code"] == "VERIFICATION_PENDING" && problem["about"] == "shop-events"
        });

        let processes = system.processes.iter();
        let processes = processes.map(|process| system.readiness(process).unwrap_or_default());
        let status = system.query("reconciliation status").pop();
        let status = status.expect("`reconciliation status` answers");
        let mut accounts = status["accounts"].as_array().unwrap().clone();
        accounts.retain(|account| account["destination"] == "shop-events");

        // Runs a list command only if an account has one of these counts above zero.
        let list = |counts: &[&str], command| {
            let has_any = |account: &Value| counts.iter().any(|count| account[count] != 0);
            if accounts.iter().any(has_any) { system.query(command) } else { Vec::new() }
        };

        Self {
            is_verifying,
            processes: processes.collect(),
            subscriptions: system.query("subscriptions list"),
            discrepancies: list(&["missing", "unexplained"], "reconciliation list --limit 100000"),
            acknowledged: list(
                &["acknowledged"],
                "reconciliation list --acknowledged --limit 100000",
            ),
            accounts,
        }
    }

    /// Every reported problem. `is_idle` means that the writers have stopped. Lag and events that
    /// reconciliation has yet to check or still expects (`inTransit`) then count as problems too.
    pub(super) fn alarms(&self, is_idle: bool) -> Vec<String> {
        let mut alarms = Vec::new();
        if self.is_verifying {
            alarms.push("the topic is being verified".to_owned());
        }

        for process in &self.processes {
            if process["ready"] != true {
                alarms.push("a process is not ready".to_owned());
            }
            let reasons = process["reasons"].as_array().into_iter().flatten();
            let reasons = reasons.filter(|reason| !NOTICES.contains(&text(&reason["code"])));
            alarms.extend(reasons.map(Value::to_string));
        }

        let subscriptions = self.subscriptions.iter().filter(|subscription| {
            subscription["state"] != "ACTIVE"
                || subscription["held"] != 0
                || (is_idle && subscription["lag"] != 0)
        });

        let accounts = self.accounts.iter().filter(|account| {
            let state = text(&account["state"]);
            if is_idle {
                state != "CHECKED" || account["inTransit"] != 0
            } else {
                state != "CHECKED" && state != "CHECKING"
            }
        });
        alarms.extend(subscriptions.chain(accounts).map(Value::to_string));
        alarms
    }

    /// The events that are listed as missing for this subscription, or for all of them.
    pub(super) fn missing(&self, subscription: &str) -> Ids {
        let listed = self.discrepancies.iter().filter(|discrepancy| {
            let name = &discrepancy["subscription"];
            !is_unexplained(discrepancy) && (name.is_null() || name == subscription)
        });
        listed.map(event_id).collect()
    }

    /// The records that are listed as having no event, acknowledged or not.
    pub(super) fn unexplained(&self) -> Ids {
        let all = self.discrepancies.iter().chain(&self.acknowledged);
        all.filter(|discrepancy| is_unexplained(discrepancy)).map(event_id).collect()
    }
}

/// Ends each pause for a recreated topic, so that the other actions can go on. The subscriptions have
/// their lost events by then, and a later repair refills the topic.
pub(super) async fn end_automatic_pauses(sql: Sql) {
    loop {
        crate::pass(Duration::from_secs(1)).await;
        // This fails while the database is being replaced.
        let unpause = sqlx::raw_sql("DELETE FROM countersign.outbox_fence WHERE is_automatic");
        let _ = unpause.execute(&sql.0).await;
    }
}

/// Runs the commands that this status calls for.
pub(super) async fn respond(system: &mut SystemUnderTest, status: &Status) {
    recover_subscriptions(system, status).await;
    resolve_discrepancies(system, status);

    let dead_letters = system.kafka.written(&dead_letter_topic(system)).await;
    if dead_letters > system.oracle_state.replayed_dead_letters {
        replay_dead_letters(system).await;
    }
}

/// Retires removed subscriptions, resets those whose unread records Kafka has deleted, and retries
/// held records.
async fn recover_subscriptions(system: &SystemUnderTest, status: &Status) {
    for subscription in &status.subscriptions {
        let name = text(&subscription["name"]);
        // A restore brings a retired subscription back.
        if system.former_names.contains_key(name) {
            retire(system, name).await;
            continue;
        }

        if subscription["state"] == "LOG_TRUNCATED" {
            assert!(system.losses.caused > 0, "false alarm: {subscription}");
            attempt(system, &format!("subscriptions reset {name}"));
        }
        if subscription["held"] != 0 {
            let retry = "inbox retry --all --no-input --failure HANDLER_FAILED --subscription";
            attempt(system, &format!("{retry} {name}"));
        }
    }
}

/// Acknowledges the records that have no event, and resends the missing events.
fn resolve_discrepancies(system: &mut SystemUnderTest, status: &Status) {
    let (unexplained, missing): (Vec<_>, Vec<_>) =
        status.discrepancies.iter().partition(|discrepancy| is_unexplained(discrepancy));
    if !unexplained.is_empty() {
        attempt(system, "reconciliation acknowledge --kind UNEXPLAINED");
    }

    let repaired_at = system.oracle_state.repaired_at;
    let is_overdue = repaired_at.is_none_or(|time| time.elapsed() > REPAIR_INTERVAL);
    if missing.iter().any(|discrepancy| is_overdue || discrepancy["resentAt"].is_null()) {
        attempt(system, "reconciliation repair --out-of-order");
        system.oracle_state.repaired_at = Some(Instant::now());
    }
}

/// Retires a former subscription, and transfers its records if it was renamed.
/// Returns whether that was accepted.
pub(super) async fn retire(system: &SystemUnderTest, name: &str) -> bool {
    // A subscription can be retired only a minute after its last report, so backdate that report.
    let age = format!(
        "UPDATE countersign.inbox_partition SET reported_at = reported_at - interval '1 hour' WHERE consumer_id = '{name}'"
    );
    system.sql.execute(&age).await;
    let transfer = system.former_names[name].as_ref();
    let transfer = transfer.map_or_else(String::new, |to| format!(" --transfer-to {to}"));
    attempt(
        system,
        &format!("subscriptions retire {name}{transfer} --abandon-unread --approval CHG-1"),
    )
}

pub(super) fn dead_letter_topic(system: &SystemUnderTest) -> String {
    system.webhooks[DEAD_LETTERING].dead_letter_topic.clone().unwrap()
}

/// Replays the dead-letter topic, and remembers its size so that only growth causes another replay.
pub(super) async fn replay_dead_letters(system: &mut SystemUnderTest) {
    let topic = dead_letter_topic(system);
    system.oracle_state.replayed_dead_letters = system.kafka.written(&topic).await;
    let selection = format!("{} --topic {topic}", system.webhooks[DEAD_LETTERING].name);
    replay(system, &selection).await;
}

/// Counts, begins and awaits a replay, which reads a topic again and delivers the events that the
/// subscription has not applied. `selection` has the arguments of `replay count`. Returns its id.
pub(super) async fn replay(system: &mut SystemUnderTest, selection: &str) -> String {
    let id = system.unique_name("replay");
    let column =
        |name| format!("(SELECT {name} FROM countersign.inbox_replay WHERE replay_id = '{id}')");
    let counted = format!("{} IS NOT NULL", column("matched"));
    let done = format!("{} = 'DONE'", column("state"));
    println!("        operator: replay {selection}");
    system.run_audited(&format!("replay count {selection} --key {id}"));
    system.sql.wait_until(&counted).await;
    system.run_audited(&format!("replay begin {id}"));
    system.sql.wait_until(&done).await;
    id
}

/// Runs a command that the product may refuse, because the status has changed since it was read.
/// Returns whether it succeeded.
fn attempt(system: &SystemUnderTest, command: &str) -> bool {
    let arguments: Vec<_> = command.split(' ').chain(REASON).collect();
    let output = system.app.output(&arguments);
    let message = String::from_utf8_lossy(&output.stderr);
    let refusal = message.lines().last().filter(|_| !output.status.success());
    println!("        operator: {command} {}", refusal.unwrap_or_default());
    output.status.success()
}

fn is_unexplained(discrepancy: &Value) -> bool {
    discrepancy["kind"] == "UNEXPLAINED"
}

fn event_id(discrepancy: &Value) -> String {
    text(&discrepancy["eventId"]).to_owned()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text"))
}
