//! `countersign config convert` turns the profile and contract manifests of layout 1 (the format of
//! commit 13cdc63) into current ones. It overwrites nothing, rejects a schema whose hash differs,
//! and quotes no secret in its errors.

use super::{SCHEMA_HASH, fixture};
use crate::release::{copy_directory, read, run};
use crate::service::countersign;
use std::fs;
use std::path::Path;

/// A temporary directory with the layout 1 profiles and manifests in `old/`.
fn old_project() -> tempfile::TempDir {
    let scratch = tempfile::tempdir().unwrap();
    copy_directory(&fixture("config"), &scratch.path().join("old"));
    scratch
}

/// Runs a command that must fail, and returns its standard error.
fn failure(directory: &Path, arguments: &str) -> String {
    let output = countersign(directory, arguments).output().unwrap();
    assert!(!output.status.success(), "{arguments} succeeded");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn converts_a_production_profile_and_its_manifests() {
    let scratch = old_project();
    let (directory, old) = (scratch.path(), "old/profiles/example-kafka-sasl-ssl.toml");
    let error = failure(directory, &format!("--profile {old} serve"));
    assert!(error.contains("`countersign config convert"), "{error}");
    assert_eq!(error.lines().count(), 1, "{error}");

    let notes = run(&mut countersign(directory, &format!("config convert {old}")));
    assert!(notes.contains("outbox.maximum-relay-attempts"), "{notes}");
    let profile = read(directory.join("countersign.toml"));
    for line in [
        r#"environment = "production""#,
        r#"database = "secret://file/etc/countersign/postgres.url""#,
        r#"password = "secret://file/etc/countersign/kafka.password""#,
        r#"evidence = "/etc/countersign/kafka.provisioning.json""#,
        r#"topic = "portfolio.domain-events.v1""#,
        "minimum-in-sync-replicas = 2",
        r#"period = "3650d""#,
    ] {
        assert!(profile.lines().any(|one| one == line), "{line}\n{profile}");
    }

    run(&mut countersign(directory, "config show"));
    assert!(read(directory.join("messaging/contracts/contracts.lock")).contains(SCHEMA_HASH));

    let other = "config convert old/profiles/local-kafka-window.toml";
    assert!(failure(directory, other).contains("already exists"));
    assert_eq!(read(directory.join("countersign.toml")), profile);
}

#[test]
fn converts_only_the_contracts_of_an_embedded_profile() {
    let scratch = old_project();
    let convert = "config convert old/profiles/local-embedded.toml --to new";
    let notes = run(&mut countersign(scratch.path(), convert));
    assert!(notes.contains("No profile was written"), "{notes}");
    let contracts = contracts::locked(&scratch.path().join("new/messaging/contracts"));
    // The old project has three contract manifests.
    assert_eq!(contracts.unwrap().len(), 3);
}

#[test]
fn rejects_a_schema_that_differs_from_its_manifest() {
    let scratch = old_project();
    let schema = "old/messaging/contracts/schemas/portfolio.worklog.reserved/v1.schema.json";
    let schema = scratch.path().join(schema);
    // Changes the maximum of `minutes`, and so the schema's hash.
    fs::write(&schema, read(&schema).replace("1440", "1441")).unwrap();
    let convert = "config convert old/profiles/local-kafka-window.toml --to new";
    let error = failure(scratch.path(), convert);
    assert!(error.contains("payload-schema.sha256"), "{error}");
    assert!(!scratch.path().join("new").exists());
}

#[test]
fn converts_files_saved_on_windows_and_locates_syntax_errors() {
    let scratch = old_project();
    let (directory, old) = (scratch.path(), "old/profiles/example-kafka-sasl-ssl.toml");
    let convert = |to: &str| {
        run(&mut countersign(directory, &format!("config convert {old} --to {to}")));
        ["countersign.toml", "messaging/contracts/contracts.lock"]
            .map(|file| read(directory.join(to).join(file)))
    };

    let expected = convert("unix");
    for file in [
        old,
        "old/messaging/contracts/portfolio.worklog.reserved.v1.yaml",
        "old/messaging/contracts/schemas/portfolio.worklog.reserved/v1.schema.json",
    ] {
        let file = directory.join(file);
        let text = format!("\u{feff}{}", read(&file).replace('\n', "\r\n"));
        fs::write(&file, text).unwrap();
    }
    assert_eq!(convert("windows"), expected);

    fs::write(directory.join(old), "[app.messaging]\npassword = hunter2\n").unwrap();
    let error = failure(directory, &format!("config convert {old}"));
    assert!(error.contains("line 2: invalid TOML") && !error.contains("hunter2"), "{error}");
}
