//! Once a webhook's receiver is fixed, an operator can end the backoff of one record or of a whole
//! subscription. `inbox_hold` stores each failed record, and the later records of its key.

use super::topics::fixture::{Billing, REASON, audit_details, await_row_count, run_audited};
use crate::app::TestApp;
use crate::history::verify::use_least_privilege;
use crate::operator::actions::operator_api;
use crate::receiver::append;
use crate::relay::scale::http_get;
use crate::wire::sql;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
pub(crate) async fn retries_one_record_and_then_the_subscription_in_key_order() {
    let app = TestApp::ready().await;
    use_least_privilege(&app).await;
    let billing = Billing::subscribe(&app, r#"retry-schedule = ["10h"]"#).await;
    billing.respond(|_| 503);

    // Three events for each of three aggregates.
    append(&app, "order", 9, 3).await;
    let serving = app.serve();
    await_row_count(&app, "inbox_hold", 9).await;
    sql(&app, "UPDATE countersign.inbox_hold SET stored_at = now() - interval '3 hours'").await;

    let status = String::from_utf8(app.output(&["status"]).stdout).unwrap();
    let line = status.lines().find(|line| line.starts_with("billing")).unwrap();
    let columns: Vec<_> = line.split_whitespace().collect();

    // Three records are retrying, one for each key, and the oldest was stored three hours ago.
    assert_eq!(columns[5..], ["3", "3", "h"], "{status}");

    // The console links to the form for a retry.
    let server = operator_api(&serving).await;
    let form = "/console/actions/retry_now?name=billing";
    assert!(http_get(&server, "/console/inbox").contains(&format!("href=\"{form}\"")));
    assert!(http_get(&server, form).contains("value=\"billing\""));

    // A premature retry does not use up the last attempt: each record fails a second time, and goes
    // back into its backoff instead of being held with a failure class (`trouble`).
    run_audited(&app, "subscriptions retry billing");
    let failed_again = "inbox_hold WHERE jsonb_array_length(failures) = 2 AND trouble IS NULL AND retry_at > now() + interval '9 hours'";
    await_row_count(&app, failed_again, 3).await;

    billing.respond(|_| 200);

    // Retrying one record delivers its key's three events.
    let retrying = app.run(&["--json", "inbox", "list", "--retrying"]);
    let first: Value = serde_json::from_str(retrying.lines().next().unwrap()).unwrap();
    let retry_one = format!("inbox retry {}", first["record"].as_str().unwrap());
    run_audited(&app, &retry_one);
    await_row_count(&app, "inbox_hold", 6).await;
    billing.receives(3).await;

    // Retry the other two keys through the operator API.
    let remotely = |command: &str| {
        let mut command = app.command(&command.split(' ').chain(REASON).collect::<Vec<_>>());
        let output = command.envs(server.clone()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let printed = remotely("subscriptions retry billing");
    assert!(printed.contains("queued for retry: 2."), "{printed}");

    await_row_count(&app, "inbox_hold", 0).await;
    billing.receives(9).await;
    billing.assert_order();

    // Each of these is rejected, because it selects no record that is in backoff.
    for (command, expected) in [
        (&*retry_one, "No such record"),
        ("subscriptions retry billing --record nonsense", "No such record"),
        ("subscriptions retry billing", "No record of this subscription"),
        ("subscriptions retry biling", "No subscription has this name"),
    ] {
        let printed = remotely(command);
        assert!(printed.contains(expected), "{command}: {printed}");
    }

    // The three successful retries: the premature one, the single record, and the other two keys.
    let audit = audit_details(&app, "retry_now").await;
    assert_eq!(Vec::from_iter(audit.iter().map(|row| &row["records"])), [3, 1, 2]);
    assert_eq!(audit[1]["record"], first["record"]);
}
