//! The binary stops reading an endless input file at that file's size limit, and names the limit.
//! `contracts check` enforces only the compatibility that `--require` asks for. No command connects
//! to a server.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

/// Runs a shell line in which `cs` is the binary.
/// Returns its exit code and output. `ulimit` makes a missing limit abort at 4 GB instead of
/// filling the machine's memory.
pub(crate) fn run(folder: &Path, line: &str) -> (Option<i32>, String) {
    let script = format!("ulimit -d 4000000; cs() {{ \"$0\" \"$@\"; }}; {line} 2>&1");
    let mut shell = Command::new("bash");
    shell.args(["-c", &script, env!("CARGO_BIN_EXE_countersign")]);
    let output = shell.current_dir(folder).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

/// A new project folder, whose broker and database addresses are a closed port.
pub(crate) fn project() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let (code, _) = run(folder.path(), "cs init");
    assert_eq!(code, Some(0));
    let profile = folder.path().join("countersign.toml");
    let text = fs::read_to_string(&profile).unwrap().replace("localhost:9092", "127.0.0.1:1");
    fs::write(profile, text.replace("secret://env/DATABASE_URL", "postgres://127.0.0.1:1/none"))
        .unwrap();
    folder
}

pub(crate) fn assert_fails(folder: &Path, line: &str, expected: &str) {
    let (code, output) = run(folder, line);
    assert!(code == Some(1) && output.contains(expected), "{line}: {code:?} {output}");
}

#[test]
fn refuses_every_endless_file_at_its_limit() {
    let project = project();
    let folder = project.path();

    for (line, expected) in [
        (
            "cs config check --profile /dev/zero",
            "/dev/zero: exceeds the limit of 2 MiB for a profile",
        ),
        ("cs contracts lock --profile <(yes)", "2 MiB for a profile"),
        ("cs config convert /dev/zero", "2 MiB for a profile"),
        (
            "cs migrate --database secret://file/dev/zero",
            "1 MiB for a secret; check that this is the right file",
        ),
        ("cs contracts add --name a.b.c --sample /dev/zero", "8 MiB for the samples"),
        ("cs contracts add --name a.b.c --schema /dev/zero", "8 MiB for a schema"),
        ("cs contracts add --name a.b.c --proto /dev/zero", "1 MiB for a registry schema"),
        ("cs contracts add --name a.b.c --avro /dev/zero", "1 MiB for a registry schema"),
        ("cs contracts add /dev/zero Placed", "4 MiB for a Rust source file"),
        ("cs adopt plan outbox --connector /dev/zero", "1 MiB for a connector file"),
        ("cs audit verify /dev/zero /dev/zero", "/dev/zero:1: exceeds the limit of 16 MiB"),
        ("cs demo --input /dev/zero", "64 MiB for the input of the demo"),
        (
            "SSL_CERT_FILE=/dev/zero cs config check",
            "SSL_CERT_FILE: /dev/zero: is a pipe or a device",
        ),
        ("PGPASSFILE=/dev/zero cs config check", "PGPASSFILE: /dev/zero: is a pipe or a device"),
        ("mkfifo idle; cs config check --profile idle", "idle: the pipe had no writer for 5s"),
    ] {
        assert_fails(folder, line, expected);
    }

    for (name, expected) in [
        ("contracts.lock", "8 MiB for a lock file"),
        ("a.b.c.v1.toml", "1 MiB for a contract file"),
        ("a.b.c.v1.schema.json", "8 MiB for a schema"),
    ] {
        let file = folder.join("messaging/contracts").join(name);
        symlink("/dev/zero", &file).unwrap();
        assert_fails(
            folder,
            "cs contracts check",
            &format!("{name}: exceeds the limit of {expected}"),
        );
        fs::remove_file(file).unwrap();
    }

    // Each sample has 5 MB, so only their total exceeds the limit.
    let padded = "<(echo {}; yes '' | head -c 5000000)";
    let twice = format!("cs contracts add --name a.b.c --sample {padded} --sample {padded}");
    assert_fails(folder, &twice, "the total of all files exceeds the limit of 8 MiB");
}

/// Version 2 accepts any payload. It can therefore read version 1's events (backward compatible),
/// but version 1 cannot read all of its events (not forward compatible).
#[test]
fn contracts_check_fails_only_on_the_required_compatibility() {
    let project = project();
    for line in [
        "cs contracts add --name shop.order.noted --to shop-events --aggregate order --open --sample <(echo '{\"a\":1}')",
        "cs contracts add --name shop.order.noted --version 2 --no-schema",
        "cs contracts check",
        "cs contracts check --require backward",
        "cs contracts check --require full --allow-breaking shop.order.noted.v2",
    ] {
        let (code, output) = run(project.path(), line);
        assert_eq!(code, Some(0), "{line}: {output}");
    }

    for level in ["forward", "full"] {
        let line = format!("cs contracts check --require {level}");
        assert_fails(
            project.path(),
            &line,
            "shop.order.noted.v2 is not forward compatible with version 1",
        );
    }
}
