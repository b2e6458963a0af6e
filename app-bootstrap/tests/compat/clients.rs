//! A release's Python, TypeScript, Java and Go client tests must pass on the current database
//! schema, both with the released library and with the current one. `release_tier.rs` calls these
//! functions.

use crate::release::{checkout, copy_directory, current_files, read, root, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const MIGRATIONS: &str = "adapters/outbound/persistence-postgres/migrations";
const HINTS: &str = "shared-contract/golden/hints.json";
/// The Python and Java packages build their migration script from these files and the migrations,
/// so they must match.
const SCRIPT_PARTS: [&str; 2] = [
    "adapters/outbound/persistence-postgres/src/migrate/*.sql",
    "adapters/outbound/persistence-postgres/packaged/template.sql",
];

/// Edits that adapt the released test suites to intended changes of behaviour, which the changelog
/// lists. Each has the file, its released text and the replacement, and the comment above it states
/// the new behaviour. Some disable a test, by renaming it or removing its `@Test`. An edited suite
/// must pass with both the released and the current library.
const INTENDED_BREAKS: &[(&str, &str, &str)] = &[
    // `run` rejects a model whose members its published contract lacks.
    (
        "python/test/test_worker.py",
        r#"EventType("shop.order.placed", Script)"#,
        r#"EventType("shop.order.scripted", Script)"#,
    ),
    // An instance that has only getters and no private state is stored as `{}`.
    (
        "typescript/test/payloads.test.ts",
        " new (class { get total(): number { return 1; } })(),",
        "",
    ),
    // A worker waits for a missing schema for a minute before it raises.
    (
        "python/test/test_worker.py",
        r#"(empty_url, "database of `countersign serve`"), (as_business, "GRANT countersign_consumer"):"#,
        r#"[(as_business, "GRANT countersign_consumer")]:"#,
    ),
    (
        "typescript/test/worker.test.ts",
        "[{ connectionString: empty.url }, /the database of `countersign serve`/],",
        "",
    ),
    (
        "go/test/worker_test.go",
        r#"countersign.claim_requests"))"#,
        r#"countersign.claim_requests, countersign.take_requests")); limited := ctx"#,
    ),
    (JAVA_WORKER_TEST, "void namesTheRemedyForAW", "@Timeout(120) void namesTheRemedyForAW"),
    (JAVA_WORKER_TEST, "FUNCTION countersign.claim_requests RENAME", "SCHEMA countersign RENAME"),
    (
        JAVA_WORKER_TEST,
        "FUNCTION countersign.absent RENAME TO claim_requests",
        "SCHEMA absent RENAME TO countersign",
    ),
    // An idle worker keeps a connection, unless that is its pool's last.
    (
        "typescript/test/worker.test.ts",
        r#"application_name: "idle" }"#,
        r#"application_name: "idle", max: 1 }"#,
    ),
    // A worker logs an error if no `serve` has registered its subscription.
    (
        JAVA_WORKER_TEST,
        "record -> !log.add(",
        "record -> record.getLevel() != java.util.logging.Level.SEVERE && !log.add(",
    ),
    // A worker's log line for a failure also has the contract and the attempt.
    (
        "python/test/test_worker.py",
        "event 'e-0' failed with RuntimeError",
        "failed with RuntimeError",
    ),
    ("typescript/test/workers.ts", r#"/event "e-0" failed with"#, r#"/event "e-0" .*failed with"#),
    ("go/test/worker_test.go", r#"w.name + " event=error permanent"#, r#""permanent"#),
    ("go/test/worker_test.go", r#"w.name + " event=payload permanent"#, r#""permanent"#),
    ("go/test/worker_test.go", r#"w.name + " event=version permanent"#, r#""permanent"#),
    // The new error `RetryLater` needs a delay.
    (
        "typescript/test/copies.test.ts",
        "for (const type of theirs) {",
        r#"for (const type of theirs.filter(({ name }) => name !== "RetryLater")) {"#,
    ),
    // A cancel without a tenant fails if only a tenant has the event.
    (
        "python/test/test_scheduling.py",
        "for tenant in (None, 7, 7)]",
        r#"for tenant in ("system", 7, 7)]"#,
    ),
    (
        "typescript/test/scheduling.test.ts",
        r#"cancelScheduled(handle, "e-1"), false"#,
        r#"cancelScheduled(handle, "e-1", { tenantId: "system" }), false"#,
    ),
    (
        "go/test/scheduling_test.go",
        r#"CancelScheduledSQL(ctx, tx, id)), "false""#,
        r#"CancelScheduledSQL(ctx, tx, id, countersign.TenantID("system"))), "false""#,
    ),
    (
        "java/src/test/java/countersign/SchedulingTest.java",
        "assertFalse(outbox.cancelScheduled(",
        r#"assertFalse(outbox.tenantId("system").cancelScheduled("#,
    ),
    // The jar has the release's version.
    ("java/src/test/java/countersign/PackagingTest.java", RELEASED_JAR, ANY_JAR),
    ("java/src/test/java/countersign/MigrationsTest.java", RELEASED_JAR, ANY_JAR),
    // A migration that names an earlier version gets the package's schema.
    ("python/test/test_migrations.py", "def test_a_version_keeps", "def skip_a_version_keeps"),
];

const JAVA_WORKER_TEST: &str = "java/src/test/java/countersign/WorkerTest.java";
const RELEASED_JAR: &str = r#"Path.of("clients/java/target/countersign-0.1.0.jar")"#;
const ANY_JAR: &str = r#"new java.io.File("clients/java/target").listFiles((folder, name) -> name.endsWith(".jar"))[0].toPath()"#;

/// The release's tree, changed so that tests which apply its `migrations/*.sql` get the current
/// schema. `test_name` keeps the trees of concurrent tests apart.
pub(crate) fn checkout_with_current_schema(commit: &str, test_name: &str) -> PathBuf {
    let tree = checkout(commit, test_name);
    fs::remove_dir_all(tree.join(MIGRATIONS)).unwrap();
    copy_directory(&root().join(MIGRATIONS), &tree.join(MIGRATIONS));

    // Released tests execute every file of this folder as SQL.
    fs::remove_file(tree.join(MIGRATIONS).join("README.md")).unwrap();
    for file in SCRIPT_PARTS.into_iter().flat_map(current_files) {
        let target = tree.join(&file);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(root().join(file), target).unwrap();
    }
    tree
}

/// Runs a released suite with the released library, as a service that has not upgraded does.
pub(crate) fn run_unchanged_suite(commit: &str, language: &str) {
    let tree = checkout_with_current_schema(commit, &format!("{language}-unchanged"));
    run(&mut test_script(&tree, language));
}

/// Runs a released suite with the current library.
pub(crate) fn run_suite(commit: &str, language: &str) {
    let client = format!("shared-contract/clients/{language}");
    let tree = checkout_with_current_schema(commit, language);

    // A release may reword its messages.
    fs::copy(root().join(HINTS), tree.join(HINTS)).unwrap();

    // The library's files are replaced, and the released tests and documentation stay.
    let is_library = |file: &&str| {
        let is_test = file.split(['/', '_', '-', '.']).any(|word| word == "test");
        !file.ends_with(".md") && (!is_test || file.contains("/python/countersign/"))
    };
    let released =
        run(crate::release::git().args(["ls-tree", "-r", "--name-only", commit, &client]));
    let current = current_files(&client);

    // npm reads the root manifest when it installs the TypeScript client from a git URL.
    let manifest = (language == "typescript").then_some("package.json");

    for file in released
        .lines()
        .chain(current.iter().map(String::as_str))
        .chain(manifest)
        .filter(is_library)
    {
        let (target, content) = (tree.join(file), fs::read(root().join(file)).ok());
        if fs::read(&target).ok() != content {
            fs::create_dir_all(target.parent().unwrap()).unwrap();
            match content {
                Some(content) => fs::write(target, content).unwrap(),
                None => fs::remove_file(target).unwrap(),
            }
        }
    }
    run(&mut test_script(&tree, language));
}

/// Replaces a text in a file of a tree's clients.
fn edit(tree: &Path, file: &str, released: &str, replacement: &str) {
    let file = tree.join("shared-contract/clients").join(file);
    let text = read(&file);
    assert!(text.contains(released), "{} lacks {released}", file.display());
    fs::write(file, text.replace(released, replacement)).unwrap();
}

/// Applies the [`INTENDED_BREAKS`] to a tree, and returns the command for the language's `test.sh`.
fn test_script(tree: &Path, language: &str) -> Command {
    for (file, released, current) in INTENDED_BREAKS {
        edit(tree, file, released, current);
    }

    // The suites look for the binary in their own tree.
    fs::create_dir(tree.join("target")).unwrap();
    std::os::unix::fs::symlink(testkit::built(""), tree.join("target/debug")).unwrap();
    // The packaging tests copy the files that Git tracks.
    for arguments in [["init", "--quiet"], ["add", "--all"]] {
        run(Command::new("git").args(arguments).current_dir(tree));
    }

    let mut command = Command::new("sh");
    command.arg(tree.join(format!("shared-contract/clients/{language}/test.sh")));
    command
}
