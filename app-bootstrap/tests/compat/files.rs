//! Files from released commits: migrations never change, and profiles, lock files and journals
//! still load.

use crate::release::{checkout, git, oldest_and_newest, read, releases, root, run};
use crate::service::countersign;

/// The oldest commit whose journals must open.
const FIRST_JOURNAL: &str = "13cdc63";

#[test]
fn released_migrations_are_unchanged() {
    let migrations = releases().into_iter().flat_map(|release| {
        ["adapters/*/migrations/[0-9]*", "adapters/*/migrations/*/[0-9]*"]
            .map(|files| (release.commit.clone(), files))
    });

    for (commit, files) in migrations {
        let changed = changed_since(&commit, files);
        assert!(
            changed.is_empty(),
            "databases have applied these as of {commit}; add a new migration instead:\n{changed}"
        );
    }
}

/// An archive is committed after its release, so it is compared with the commit that added it.
#[test]
fn released_fixtures_are_unchanged() {
    let archives = format!("{}/*.tar.gz", testkit::releases::ARCHIVES);
    let additions = run(git().args(["log", "--format=%h", "--diff-filter=A", "--", &archives]));
    assert!(!additions.is_empty(), "no commit has added {archives}");

    for commit in additions.lines() {
        let changed = changed_since(commit, &archives);
        assert!(changed.is_empty(), "a release has recorded these; restore them:\n{changed}");
    }
}

/// The files of a commit that have been changed or deleted since.
fn changed_since(commit: &str, files: &str) -> String {
    // The filter `a` leaves out added files.
    let diff = ["diff", "--name-status", "--no-renames", "--diff-filter=a"];
    run(git().args(diff).args([commit, "--", files]))
}

/// Only a higher migration number stops an earlier `migrate` from reinstalling its own functions.
#[test]
fn changed_functions_come_with_a_numbered_migration() {
    for release in releases() {
        let changed = |files: &str| {
            let files = format!("adapters/outbound/persistence-postgres/migrations/{files}");
            !run(git().args(["diff", "--name-only", &release.commit, "--", &files])).is_empty()
        };
        // The `R__*` files are repeatable migrations, which hold the functions.
        assert!(
            !changed("R__*") || changed("[0-9]*"),
            "functions changed since {}; add a numbered migration, even an empty one",
            release.commit
        );
    }
}

#[test]
fn released_profiles_and_lock_files_are_accepted() {
    for release in oldest_and_newest(releases()) {
        let tree = checkout(&release.commit, "profiles");
        for example in ["examples/orders", "examples/portfolio"] {
            let (example, lock) = (tree.join(example), "messaging/contracts/contracts.lock");
            let released = read(example.join(lock));
            run(&mut countersign(&example, "contracts check"));
            run(&mut countersign(&example, "contracts lock"));
            assert_eq!(read(example.join(lock)), released);
        }

        run(&mut countersign(&tree, "bundle check examples/plant"));
        for profile in ["compose", "systemd"] {
            run(&mut countersign(&tree.join("config/deploy").join(profile), "config show"));
        }
    }

    // This profile sets keys that the examples do not use.
    run(&mut countersign(
        root(),
        "config show --profile app-bootstrap/tests/compat/every-key.toml",
    ));
}

/// A journal is an append-only event file. `export-valid` copies every record that it can read, so
/// an identical copy shows that all of them are readable.
#[test]
fn released_journals_open_whole() {
    let commits = releases().into_iter().map(|release| release.commit);
    for commit in commits.chain([FIRST_JOURNAL.to_owned()]) {
        let golden = checkout(&commit, "journals").join("adapters/outbound/journal/golden");
        // Each sample journal is named after the set of record schemas (`--registry`) that it uses.
        for name in ["facts", "broker"] {
            run(&mut countersign(
                &golden,
                &format!("journal export-valid --registry {name} {name}.journal {name}.copy"),
            ));
            let [released, copy] = ["journal", "copy"].map(|extension| {
                std::fs::read(golden.join(name).with_extension(extension)).unwrap()
            });
            assert!(released == copy, "{name}.journal of {commit} lost records");
        }
    }
}
