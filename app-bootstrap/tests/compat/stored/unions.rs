//! Two contracts can share one registry subject, as branches of an Avro union. After an upgrade,
//! each must still be encoded as its own branch, without the registry. The release leaves a
//! delivered and a pending event of each.

use super::adoption::DELIVERED;
use super::scenario;
use super::snapshot::{records, restore, save};
use crate::app::{PARTITIONS, TestApp};
use crate::postgres::{execute, wait_for_sql_value};
use crate::service::{REGISTRY_URL, run_command};
use serde_json::json;
use std::path::Path;
use testkit::service::mock_registry::{bank_union, bank_value, use_mock_with};

/// Each contract with its record, in the order of the union's branches.
const CONTRACTS: [(&str, &str); 2] = [("bank.in", "Deposited"), ("bank.out", "Withdrawn")];

#[tokio::test(flavor = "multi_thread")]
async fn union_contracts_keep_their_branches() {
    scenario("unions", record_on_release, resume_after_upgrade).await;
}

async fn record_on_release(output: &Path) {
    let app = TestApp::migrated().await;

    // The mock registry answers every request with the union of the two records.
    let schema = json!({ "id": 1, "schema": bank_union().to_string() });
    let registry = use_mock_with(&app, move |_, _| Some(schema.clone())).await;
    let topic = format!("{}.bank", app.topic);
    app.create_topic(&topic, PARTITIONS).await;

    let destination = format!("[destinations.bank]\ntopic = '{topic}'\nformat = 'avro'");
    app.edit("[kafka]", &format!("{destination}\n\n[kafka]"));
    for (contract, record) in CONTRACTS {
        let add = "contracts add --to bank --aggregate account --subject bank";
        run_command(&app, &format!("{add} --name {contract} --message {record}"));
    }

    run_command(&app, "contracts lock");
    run_command(&app, "contracts publish --register");
    append_each(&app).await;
    let relay = app.serve();
    wait_for_sql_value(&app, DELIVERED, "2").await;
    assert_eq!(relay.stop().await, Some(0));

    append_each(&app).await;
    app.edit(&format!("http://{}", registry.address), REGISTRY_URL);
    save(&app, &[".bank"], output).await;
}

async fn resume_after_upgrade(fixture: &Path) {
    let app = restore(fixture).await;
    let [closed_port] = testkit::ports::reserve();
    app.edit(REGISTRY_URL, &format!("http://127.0.0.1:{closed_port}"));
    run_command(&app, "contracts publish");
    append_each(&app).await;
    let relay = app.serve();
    // Three events of each contract.
    wait_for_sql_value(&app, DELIVERED, "6").await;

    // Three rounds of `append_each`: the delivered, the pending and the new one. `bank_value`
    // gives the expected bytes for a branch of the union, with the payload's `id` and `n`.
    let sent = records(&app, ".bank").await.into_iter();
    assert_eq!(
        Vec::from_iter(sent.filter_map(|record| record.value)),
        [0, 1, 0, 1, 0, 1].map(|branch| bank_value(branch, "a", 1))
    );

    let verified = run_command(&app, "outbox verify --destination bank");
    assert!(verified.contains(" 6  found"), "{verified}");
    assert_eq!(relay.stop().await, Some(0));
}

async fn append_each(app: &TestApp) {
    for (contract, _) in CONTRACTS {
        let payload = json!({ "id": "a", "n": 1 });
        let append = format!("SELECT countersign.append('{contract}', 'a', '{payload}')");
        execute(app, &append).await;
    }
}
