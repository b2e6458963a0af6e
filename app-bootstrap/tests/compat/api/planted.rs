//! Tests the API compatibility check itself. The program that it generates from a small sample
//! crate must stop compiling after each breaking change to that crate, and still compile after
//! compatible ones.

use crate::libraries::{Libraries, Package};
use std::fs;

const RELEASED: &str = "
    pub mod queue {
        pub const LIMIT: u32 = 10;
        #[derive(Clone)] pub struct Job { pub name: String }
        #[non_exhaustive] pub struct Options { pub retries: u8 }
        pub struct Handle(u8);
        pub enum State { Ready, Failed(u8) }
        #[non_exhaustive] pub enum Error { Full }
        pub trait Store: Send { fn put(&self, job: Job); fn flush(&self) {} }
        impl Job {
            pub fn label(&self, fallback: &str) -> &str { loop {} }
            pub const fn cost() -> u32 { 1 }
            pub async fn run(&self) {}
        }
        pub fn sort<T: Ord>(items: &mut [T]) {}
    }
    pub use queue::Job;";

#[test]
fn rejects_each_breaking_change() {
    let program = released_program();
    // The replaced text, its replacement, and a part of the line that must fail.
    for (old, new, line) in [
        ("pub fn sort", "fn sort", "queue::sort"),
        ("pub use queue::Job;", "", "sample::Job"),
        ("pub use queue::Job;", "pub struct Job;", "sample::Job"),
        ("fallback: &str", "fallback: u8", "::label"),
        ("T: Ord", "T: Ord + Copy", "queue::sort"),
        ("const fn cost", "fn cost", "::cost"),
        ("run(&self) {}", "run(&self) { let _rc = std::rc::Rc::new(1); async {}.await }", "::run"),
        ("LIMIT: u32", "LIMIT: u64", "LIMIT"),
        ("name: String", "name: String, pub id: u8", "name: ref"),
        ("name: String", "name: Box<String>", "name: ref"),
        ("pub enum State", "#[non_exhaustive] pub enum State", "State::Ready"),
        ("Ready,", "Ready, Running,", "State::Ready"),
        ("Failed(u8)", "Failed(u16)", "State::Failed"),
        ("#[derive(Clone)]", "", "Clone"),
        ("Handle(u8)", "Handle(*const u8)", "Handle: "),
        ("fn flush", "fn len(&self); fn flush", "Store for"),
        ("flush(&self) {}", "flush(&self);", "Store for"),
        ("Store: Send", "Store: Send + Sync", "Store for"),
        ("fn flush", "fn map<T>(&self) {} fn flush", "dyn sample::queue::Store"),
    ] {
        assert!(RELEASED.contains(old), "{old}");
        let errors = errors(&program, &RELEASED.replace(old, new));
        let noticed = errors.iter().any(|(failed, _)| failed.contains(line));
        assert!(noticed, "`{old}` became `{new}`: {errors:#?}");
    }
}

#[test]
fn accepts_additions_aliases_and_moves_to_another_crate() {
    let moved = RELEASED
        .replace("Job", "Task")
        .replace("State", "Status")
        .replace("Store", "Repository")
        .replace("retries: u8", "retries: u8, pub jitter: bool")
        .replace("Full", "Full, Closed")
        .replace("Handle(u8)", "Handle(u8, u8)")
        .replace("fn flush", "fn close(&self) {} fn flush")
        .replace("T: Ord", "T: PartialOrd");

    let facade = "
        pub mod queue {
            pub use moved::queue::{Repository as Store, *};
            #[deprecated] pub type Job = moved::Task;
            #[deprecated] pub type State = Status;
        }
        pub use queue::Job;";

    let scratch = tempfile::tempdir().unwrap();
    let packages = [("moved", moved.as_str()), ("sample", facade)]
        .map(|(name, source)| package(&scratch, name, source));
    let libraries = Libraries::default().with_released(&packages, "metadata");
    assert_eq!(super::errors(&libraries, &released_program()), []);
}

fn released_program() -> String {
    let scratch = tempfile::tempdir().unwrap();
    let packages = [package(&scratch, "sample", RELEASED)];
    super::record(&Libraries::default().with_released(&packages, "metadata"), &packages)
}

fn errors(program: &str, source: &str) -> Vec<(String, String)> {
    let scratch = tempfile::tempdir().unwrap();
    let packages = [package(&scratch, "sample", source)];
    super::errors(&Libraries::default().with_released(&packages, "metadata"), program)
}

fn package(scratch: &tempfile::TempDir, name: &str, source: &str) -> Package {
    let directory = scratch.path().join(name);
    fs::create_dir_all(directory.join("src")).unwrap();
    let manifest = format!("package.name = '{name}'\ndependencies.moved = '1'");
    fs::write(directory.join("Cargo.toml"), manifest).unwrap();
    fs::write(directory.join("src/lib.rs"), source).unwrap();
    Package::at(directory)
}
