//! The releases under test. Each archive in `fixtures/` is named after the commit that wrote it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) struct Release {
    pub(crate) commit: String,
}

/// A release whose fixtures are being written.
pub(crate) struct Recording {
    commit: String,
    /// The fixtures so far.
    pub(crate) folder: PathBuf,
}

/// The code that writes stored data, as Git pathspecs.
const PRODUCT: [&str; 4] = ["*/src/*.rs", "adapters/*/src/*", "adapters/*/migrations/*", ":!xtask"];

impl Release {
    /// The folder with its unpacked fixtures.
    pub(crate) fn fixtures(&self) -> PathBuf {
        testkit::releases::fixtures(&self.commit)
    }
}

impl Recording {
    /// Adds a directory's contents to the release's archive, in its folder `name`.
    pub(crate) fn add(&self, name: &str, directory: &Path) {
        copy_directory(directory, &self.folder.join(name));
        testkit::releases::pack(&self.commit, &self.folder);
    }
}

/// Every recorded release, oldest first.
pub(crate) fn releases() -> Vec<Release> {
    let commits = testkit::releases::commits().into_iter();
    let mut releases: Vec<_> = commits.map(|commit| Release { commit }).collect();
    assert!(!releases.is_empty(), "no release has fixtures");

    let depth = |release: &Release| run(git().args(["rev-list", "--count", &release.commit]));
    releases.sort_by_cached_key(|release| depth(release).trim().parse::<u32>().unwrap());
    releases
}

/// The commit of the newest recorded release, whose documented programs must keep working.
pub(crate) fn last_release() -> String {
    releases().pop().unwrap().commit
}

/// Keeps the first and the last item, unless `COUNTERSIGN_TEST_RELEASES` is `all`.
pub(crate) fn oldest_and_newest<T>(mut items: Vec<T>) -> Vec<T> {
    if items.len() > 2 && !tests_all_releases() {
        items.drain(1..items.len() - 1);
    }
    items
}

/// Keeps the last item, unless `COUNTERSIGN_TEST_RELEASES` is `all`.
pub(crate) fn newest<T>(mut items: Vec<T>) -> Vec<T> {
    if !tests_all_releases() {
        items.drain(..items.len().saturating_sub(1));
    }
    items
}

fn tests_all_releases() -> bool {
    std::env::var("COUNTERSIGN_TEST_RELEASES").as_deref() == Ok("all")
}

/// The release that `COUNTERSIGN_RECORD_RELEASE` asks to record. This build must have its product
/// code.
pub(crate) fn recording() -> Option<Recording> {
    let name = std::env::var("COUNTERSIGN_RECORD_RELEASE").ok()?;
    let commit = run(git().args(["rev-parse", "--short", &name])).trim().to_owned();
    let changes = run(git().args(["diff", "--name-only", &commit, "--"]).args(PRODUCT));
    assert!(changes.is_empty(), "changed since {commit}:\n{changes}");

    let archive = testkit::releases::archive(&commit);
    let committed = run(git().arg("ls-files").arg(&archive));
    assert!(committed.is_empty(), "{commit} is already recorded");

    // Without the archive, the recording starts again.
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("compat/{commit}-recording"));
    if folder.exists() && !archive.exists() {
        fs::remove_dir_all(&folder).unwrap();
    }
    Some(Recording { commit, folder })
}

/// Extracts a commit below `target/`, where it stays for debugging until the next run of the same
/// `test`.
pub(crate) fn checkout(commit: &str, test: &str) -> PathBuf {
    let known = git().args(["cat-file", "-e", commit]).status().unwrap();
    assert!(known.success(), "commit {commit} is missing; run `git fetch --unshallow`");
    let tree = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("compat/{commit}-{test}"));
    if tree.exists() {
        fs::remove_dir_all(&tree).unwrap();
    }

    fs::create_dir_all(&tree).unwrap();
    let archive = tempfile::NamedTempFile::new().unwrap();
    run(git().args(["archive", commit, "--output"]).arg(archive.path()));
    run(Command::new("tar").arg("-xf").arg(archive.path()).current_dir(&tree));
    tree
}

/// Builds the release with its own dependencies, unless a binary is given.
pub(crate) fn released_binary() -> PathBuf {
    if let Some(binary) = std::env::var_os("COUNTERSIGN_TEST_RELEASED_BINARY") {
        return binary.into();
    }

    let _building =
        testkit::lock(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("released-binary.lock"));
    let tree = checkout(&last_release(), "binary");
    let target = tree.with_file_name("target");
    run(cargo(&tree).args(["build", "--locked", "--target-dir"]).arg(&target));
    target.join("debug/countersign")
}

/// The working tree's files that match a Git pathspec, relative to the workspace.
pub(crate) fn current_files(pathspec: &str) -> Vec<String> {
    let listed =
        run(git().args(["ls-files", "--cached", "--others", "--exclude-standard", pathspec]));
    listed.lines().filter(|file| root().join(file).exists()).map(str::to_owned).collect()
}

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub(crate) fn git() -> Command {
    let mut git = Command::new("git");
    git.current_dir(root());
    git
}

pub(crate) fn cargo(workspace: &Path) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(workspace);

    // Build scripts watch these variables and would run again.
    for (name, _) in std::env::vars_os() {
        let starts = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        if starts.iter().any(|start| name.to_string_lossy().starts_with(start)) {
            cargo.env_remove(name);
        }
    }
    cargo
}

/// Runs a command that must succeed; returns its standard output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let program = command.get_program().to_owned();
    let output = command.output().unwrap_or_else(|error| panic!("{program:?}: {error}"));
    let [out, errors] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{program:?} failed:\n{out}\n{errors}");
    out.into_owned()
}

pub(crate) fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.as_ref().display()))
}

/// Copies a directory's contents into another, which is created if needed.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    run(Command::new("cp").arg("-R").arg(from.join(".")).arg(to));
}
