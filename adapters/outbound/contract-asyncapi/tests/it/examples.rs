//! The bundle reader accepts the official AsyncAPI 3.1.0 examples, except that they lack the NATS
//! *profile*: the extension fields that Countersign requires in a contract.

use crate::plant::findings;
use outbound_contract_asyncapi::{Bundle, code};
use std::collections::BTreeSet;
use std::path::Path;

/// The specification's examples are valid AsyncAPI, but have no NATS profile.
#[test]
fn asyncapi_examples_lack_only_the_profile() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/asyncapi-3.1.0");
    let bundle = tempfile::tempdir().unwrap();

    // A bundle has one `asyncapi.yaml` per application, each in its own directory. An example is
    // either one `.yml` file, or a directory that already has this layout.
    let mut applications = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();

        if path.extension().is_some_and(|extension| extension == "yml") {
            std::fs::create_dir(bundle.path().join(name)).unwrap();
            std::fs::copy(&path, bundle.path().join(name).join("asyncapi.yaml")).unwrap();
            applications += 1;
        } else if path.is_dir() {
            for part in std::fs::read_dir(path).unwrap() {
                let part = part.unwrap();
                let target = bundle.path().join(part.file_name());
                std::fs::create_dir(&target).unwrap();
                for file in std::fs::read_dir(part.path()).unwrap() {
                    let file = file.unwrap();
                    if file.file_name() == "asyncapi.yaml" {
                        applications += 1;
                    }
                    std::fs::copy(file.path(), target.join(file.file_name())).unwrap();
                }
            }
        }
    }
    assert_eq!(applications, 24, "every example application is copied");

    // Every application has a finding, and every finding is about the profile.
    let found = findings(Bundle::read(bundle.path()).unwrap_err());
    let files: BTreeSet<_> = found.iter().map(|finding| &finding.file).collect();
    assert_eq!(files.len(), applications);

    let others: Vec<_> = found.iter().filter(|one| one.code != code::READ_PROFILE).collect();
    assert!(others.is_empty(), "{others:#?}");
}
