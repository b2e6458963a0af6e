//! Builds and runs the worker programs in `programs/`.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;
use tempfile::NamedTempFile;
use testkit::wait::{eventually, within};

/// The settings for a worker whose only handler runs outside a transaction.
pub(crate) const OUTSIDE: [(&str, &str); 2] =
    [("CONTRACT", ""), ("OUTSIDE_CONTRACT", crate::shop::CONTRACT)];

/// The worker of one language, with one kind of connection.
#[derive(Debug)]
pub(crate) struct Program {
    language: &'static str,
    kind: String,
}

/// A running program. Dropping it kills it.
pub(crate) struct Worker {
    child: Child,
    log: NamedTempFile,
}

impl Program {
    pub(crate) fn first_kind(language: &'static str) -> Vec<Self> {
        Self::built(language).into_iter().take(1).collect()
    }

    /// `COUNTERSIGN_TEST_WORKER_KINDS` narrows them to a list with commas.
    pub(crate) fn all_kinds(language: &'static str) -> Vec<Self> {
        let mut programs = Self::built(language);
        if let Ok(wanted) = std::env::var("COUNTERSIGN_TEST_WORKER_KINDS") {
            programs.retain(|program| wanted.split(',').any(|kind| kind == program.kind));
        }
        assert!(!programs.is_empty(), "{language} has none of these kinds");
        programs
    }

    /// Builds the language's program, once in each run of the tests.
    fn built(language: &'static str) -> Vec<Self> {
        let run = std::env::var("NEXTEST_RUN_ID").unwrap_or(std::process::id().to_string());
        let marker = testkit::root().join(format!("target/workers/{language}.built"));
        let building = testkit::lock(&marker.with_extension("lock"));
        if fs::read_to_string(&marker).ok().as_ref() != Some(&run) {
            assert!(Command::new(launcher(language)).arg("build").status().unwrap().success());
            fs::write(marker, run).unwrap();
        }
        drop(building);

        let kinds = Command::new(launcher(language)).arg("kinds").output().unwrap();
        let kinds = String::from_utf8(kinds.stdout).unwrap();
        assert!(!kinds.is_empty(), "{language} lists no kind of connection");
        kinds.lines().map(|kind| Self { language, kind: kind.to_owned() }).collect()
    }

    /// Whether the library can end a handler's wait. Python cannot interrupt a thread.
    pub(crate) fn can_cancel(&self) -> bool {
        self.language != "python" || self.kind.contains("async")
    }

    /// Starts a worker for the subscription `billing`. `variables` replace the default settings.
    pub(crate) fn start(&self, url: &str, variables: &[(&str, &str)]) -> Worker {
        let defaults = [
            ("DATABASE_URL", url),
            ("SUBSCRIPTION", "billing"),
            ("CONTRACT", crate::shop::CONTRACT),
            ("CONCURRENCY", "8"),
            ("POOL", "9"),
        ];

        let mut command = Command::new(launcher(self.language));
        command.args(["run", &self.kind]).envs(defaults).envs(variables.iter().copied());
        Worker::spawn(command)
    }
}

fn launcher(language: &str) -> PathBuf {
    testkit::root().join(format!("app-bootstrap/tests/workers/programs/{language}.sh"))
}

impl Worker {
    pub(crate) fn spawn(mut command: Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        let output = log.as_file().try_clone().unwrap();
        command.stdout(output.try_clone().unwrap()).stderr(output);
        Self { child: command.spawn().unwrap(), log }
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.log.path()).unwrap()).into_owned()
    }

    /// How often the log has this text.
    pub(crate) fn count(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    /// The attempt number that each run of an aggregate's handler has seen.
    pub(crate) fn attempts_of(&self, aggregate: &str) -> Vec<String> {
        let (log, prefix) = (self.log(), format!("event {aggregate} attempt="));
        let numbers = log.lines().filter_map(|line| line.split_once(&prefix)?.1.split(' ').next());
        numbers.map(str::to_owned).collect()
    }

    pub(crate) async fn logged(&self, text: &str) {
        eventually(text, async || self.log().contains(text).then_some(())).await;
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    pub(crate) async fn freeze(&self) {
        testkit::server::stop(self.child.id()).await;
    }

    pub(crate) fn terminate(&self) {
        testkit::server::signal(self.child.id(), "-TERM");
    }

    pub(crate) async fn exits_within(&mut self, limit: Duration) -> ExitStatus {
        within(limit, "the worker exits", async || self.child.try_wait().unwrap()).await
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the worker's log:\n{}", self.log());
        }

        // Both fail only if the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
