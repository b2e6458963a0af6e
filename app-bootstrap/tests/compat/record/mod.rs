//! Every command, flag, JSON field, route and SQL object that the last release documents must still
//! exist. The test runs a fixed scenario on the current build, and compares the interface that it
//! captures with `interface.txt`. With `COUNTERSIGN_RECORD_RELEASE`, it replaces that file, and
//! saves the data as a new release's fixtures.
//!
//! Invariant: the same code records a release and inspects later builds, so every test run
//! exercises it.

mod declared;
mod postgres;
mod sqlite;

use crate::interface::Interface;
use crate::release::{current_files, read, recording, root};
pub(crate) use postgres::dump;

const RECORD: &str = "app-bootstrap/tests/compat/interface.txt";

#[tokio::test(flavor = "multi_thread")]
async fn released_interface_still_exists() {
    let scratch = tempfile::tempdir().unwrap();
    let recording = recording();
    let mut interface = Interface::default();
    declared::record(&mut interface);
    sqlite::record(&scratch.path().join("sqlite"), &mut interface).await;

    let app = postgres::record(&scratch.path().join("postgres"), &mut interface).await;
    if let Some(release) = recording {
        std::fs::write(scratch.path().join("postgres/dump.sql"), postgres::dump(&app)).unwrap();
        let manual = manual();
        interface.retain(|subject| is_documented(subject, &manual));
        std::fs::write(root().join(RECORD), interface.to_string()).unwrap();
        release.add("", scratch.path());
    }

    let missing = interface.missing(&read(root().join(RECORD))).join("\n");
    assert!(
        missing.is_empty(),
        "removed or changed since the last release; if that is intended, edit {RECORD} and add \
         the upgrade step to CHANGELOG.md:\n{missing}"
    );
}

/// The text of the pages for users.
fn manual() -> String {
    let pages = ["README.md", "docs/guides", "docs/components", "docs/reference", "runbooks"];
    pages.into_iter().flat_map(current_files).map(|page| read(root().join(page))).collect()
}

/// Most SQL objects serve only the binary and the client libraries.
fn is_documented(subject: &str, manual: &str) -> bool {
    let Some(("function" | "relation", name)) = subject.split_once(' ') else {
        return true;
    };

    let qualified = [' ', '(', '`', ';', '\n'].map(|next| format!("countersign.{name}{next}"));
    let quoted = ['`', '('].map(|next| format!("`{name}{next}"));
    qualified.iter().chain(&quoted).any(|mention| manual.contains(mention))
}
