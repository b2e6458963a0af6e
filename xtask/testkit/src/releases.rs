//! The fixtures that the releases have recorded. Each release has one archive, named after its
//! commit.
//!
//! Invariant: tests only read the unpacked files, which all of them share.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The folder of the archives, from the workspace's root.
pub const ARCHIVES: &str = "app-bootstrap/tests/compat/fixtures";
const EXTENSION: &str = ".tar.gz";

/// Roles belong to the server, so a dump only refers to them.
pub const ROLES: &str = "
    DO $$ DECLARE role text; BEGIN
        FOREACH role IN ARRAY ARRAY['business', 'relay', 'operator', 'reader', 'consumer', 'session', 'executor'] LOOP
            BEGIN
                EXECUTE 'CREATE ROLE countersign_' || role;
            EXCEPTION WHEN duplicate_object OR unique_violation THEN NULL;
            END;
        END LOOP;
    END $$";

/// The commits of the recorded releases, in no particular order.
pub fn commits() -> Vec<String> {
    let entries = fs::read_dir(crate::root().join(ARCHIVES)).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter_map(|name| name.strip_suffix(EXTENSION).map(str::to_owned)).collect()
}

/// The archive of a release, which need not exist.
pub fn archive(commit: &str) -> PathBuf {
    crate::root().join(ARCHIVES).join(format!("{commit}{EXTENSION}"))
}

/// The folder with a release's fixtures, which the first caller unpacks below `target`.
pub fn fixtures(commit: &str) -> PathBuf {
    // An archive changes while its release is recorded, so the folder is named after its content.
    let mut content = DefaultHasher::new();
    fs::read(archive(commit)).unwrap().hash(&mut content);
    let name = format!("target/releases/{commit}-{:x}", content.finish());
    let folder = crate::root().join(name);

    let _lock = crate::lock(&folder.with_extension("lock"));
    if !folder.exists() {
        let draft = folder.with_file_name(crate::unique_name("draft"));
        fs::create_dir(&draft).unwrap();
        tar(Command::new("tar").arg("-xzf").arg(archive(commit)).current_dir(&draft));
        fs::rename(draft, &folder).unwrap();
    }
    folder
}

/// Writes a release's archive, which depends only on the names and contents of the folder's files.
pub fn pack(commit: &str, folder: &Path) {
    let reproducible = ["--sort=name", "--mtime=@0", "--owner=0", "--group=0", "--numeric-owner"];
    tar(Command::new("tar")
        .args(reproducible)
        .args(["--mode=u=rwX,go=rX", "-czf"])
        .arg(archive(commit))
        .arg(".")
        .current_dir(folder));
}

/// A script that restores a release's database, with its schema and its rows.
pub fn dump(commit: &str) -> String {
    let dump = fs::read_to_string(fixtures(commit).join("postgres/dump.sql")).unwrap();
    format!("{ROLES};\n{dump}\nRESET ALL")
}

fn tar(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?} failed");
}
