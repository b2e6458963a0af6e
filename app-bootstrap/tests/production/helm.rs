//! The Helm chart's migration hook installs and upgrades a deployment, and publishes nothing if a
//! check fails. The test renders the job and runs its commands without Kubernetes.

use crate::deployment::Deployment;
use crate::services::{POSTGRES, SECRET, execute};
use serde_json::Value;
use std::process::Command;

/// Runs the rendered job's containers in order, and returns the output of the first that fails.
fn run_hook(deployment: &Deployment, owner_url: &str) -> Result<(), String> {
    let mut helm = Command::new("helm");
    helm.current_dir(testkit::root().join("config/deploy/helm/countersign"));
    helm.args(
        "template outbox . --values ci/example-values.yaml --show-only templates/migration.yaml"
            .split(' '),
    );

    let rendered = String::from_utf8(helm.output().unwrap().stdout).unwrap();
    let job = rendered.split("\n---").find(|document| document.contains("kind: Job"));
    let job: Value = serde_saphyr::from_str(job.unwrap()).unwrap();
    let pod = &job["spec"]["template"]["spec"];

    // A local file replaces the secret that Kubernetes would mount.
    let secret = deployment.secret("owner", owner_url);
    for container in
        ["initContainers", "containers"].iter().filter_map(|kind| pod[kind].as_array()).flatten()
    {
        let arguments: Vec<String> = serde_json::from_value(container["args"].clone()).unwrap();
        let arguments =
            arguments.join(" ").replace("secret://file/run/secrets/owner/postgres.url", &secret);
        let (code, output) = deployment.output(&arguments);
        if code != Some(0) {
            return Err(output);
        }
    }
    Ok(())
}

#[test]
fn the_hook_installs_and_upgrades_and_a_failed_upgrade_publishes_nothing() {
    let deployment = Deployment::empty("helm");
    let owner_url = POSTGRES.url("owner", "helm");
    for user in ["app", "relay", "operator"] {
        execute(&owner_url, &format!("CREATE ROLE helm_{user} LOGIN PASSWORD '{SECRET}'"));
    }

    run_hook(&deployment, &owner_url).unwrap();
    execute(&owner_url, "GRANT countersign_business TO helm_app");
    let _relay = deployment.serve();
    deployment.assert_delivers("installed");

    // The upgrade changes the wire format, and also has a mistake. A missing secret file is found
    // before the migration, and an unknown contract after it.
    deployment.edit_profile("topic = 'helm'", "topic = 'helm'\nformat = 'cloudevents'");
    for (right, wrong, expected) in [
        ("/signing'", "/absent'", "nothing was changed"),
        ("['shop.order.placed']", "['shop.order.typo']", "nothing was published"),
    ] {
        deployment.edit_profile(right, wrong);
        let output = run_hook(&deployment, &owner_url).unwrap_err();
        assert!(output.contains(expected), "{output}");
        deployment.edit_profile(wrong, right);
    }

    // The failed upgrades left the old format, `envelope`, in place.
    deployment.assert_preflight_reports(&["formats", "is published with envelope"]);

    run_hook(&deployment, &owner_url).unwrap();
    deployment.run("preflight");
}
