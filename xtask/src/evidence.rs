//! Checks that a test run covered everything that a release claims, and turns its result into a
//! release stamp.
//!
//! A *card* declares one capability of the binary, with the tests that prove it: its *scenarios*.
//! The *stamp* is compiled into a release, and names the commit and sources that passed them.
//!
//! The *deployable* binary is a debug build with a release's features. Its `cards --json` gives the
//! `scenarios`, its `identity` (the versions in [`QUALIFIED`]), and the hashes for the stamp. The
//! *extended tier* is the test run that includes every scenario.
//!
//! Invariant: a result file exists only for a run in which every required scenario ran and nothing
//! failed. It yields a stamp only for the unmodified commit that was tested.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::count::Count;
use crate::nextest::Selection;
use crate::run::{self, Report};
use crate::services::Services;
use crate::suite::Suite;
use crate::tiers::Tier;
use crate::{deployable, root};

/// The card, schema and client versions that have passed the tests. A build *has evidence* if its
/// own versions are these.
const QUALIFIED: &str = "config/messaging/evidence.json";
/// The result of the last run of the required scenarios.
pub(crate) const RESULT: &str = "target/evidence/result.json";

/// The scenario check of one run of the extended tier.
pub(crate) struct Check {
    /// `None` when the checkout had uncommitted changes.
    commit: Option<String>,
    /// `cards --json` of the deployable build.
    cards: Value,
}

impl Check {
    /// Discards the previous result and builds the deployable binary.
    pub(crate) fn begin() -> Result<Self> {
        let result = root().join(RESULT);
        if result.exists() {
            std::fs::remove_file(result).with_context(|| format!("remove {RESULT}"))?;
        }
        Ok(Self { commit: clean_commit(root()).ok(), cards: deployable::build()? })
    }

    /// The filterset of the required scenarios.
    pub(crate) fn filterset(&self) -> Result<String> {
        let names =
            scenarios(&self.cards)?.into_iter().filter_map(|scenario| scenario.rsplit("::").next());
        Ok(format!("test(/(^|::)({})$/)", Vec::from_iter(names).join("|")))
    }

    /// Verifies the run, and writes its result if nothing failed.
    pub(crate) fn finish(self, count: &Count, services: &Services) -> Result<()> {
        let scenarios = verify(&self.cards, count)?;
        if count.failed > 0 {
            println!("required scenarios: no result is written, because the run has failures");
            return Ok(());
        }

        let postgres = [services.postgres()?, "-XAtc", "SHOW server_version"];
        let unchanged = clean_commit(root()).ok() == self.commit;
        let result = json!({
            "commit": self.commit.filter(|_| unchanged),
            "sources": self.cards["sources"],
            "evidenceFingerprint": self.cards["evidenceFingerprint"],
            "identity": self.cards["identity"],
            "versions": {
                "rustc": output(root(), "rustc", &["--version"])?,
                "postgresql": output(root(), "psql", &postgres)?,
                "kafka": services.kafka_version()?,
            },
            "tests": { "passed": count.passed, "failed": count.failed, "skipped": count.ignored },
            "scenarios": scenarios,
        });
        write(RESULT, &format!("{result:#}\n"))?;

        println!("required scenarios: all {} passed; wrote {RESULT}", scenarios.len());
        Ok(())
    }
}

/// Lists this checkout's versions as the qualified ones.
/// With `run_tests`, keeps them only if the Rust tests pass.
pub(crate) fn record(run_tests: bool) -> Result<bool> {
    let previous = std::fs::read_to_string(root().join(QUALIFIED))
        .with_context(|| format!("read {QUALIFIED}"))?;
    let current = format!("{:#}\n", deployable::build()?["identity"]);
    let changed = current != previous;
    if changed {
        // The production scenarios need a binary that accepts these versions.
        write(QUALIFIED, &current)?;
        println!("updated {QUALIFIED}");
    }

    if !run_tests {
        return Ok(true);
    }

    let passed =
        run::suites(&[Suite::Rust, Suite::Extended], &Selection::of(Tier::Ci)).map(Report::finish);
    if changed && !matches!(passed, Ok(true)) {
        write(QUALIFIED, &previous)?;
        println!("restored {QUALIFIED}, because the tests did not pass");
    }
    passed
}

/// The value of `COUNTERSIGN_STAMP` for a checkout, given the result of its test run.
pub(crate) fn stamp(checkout: &Path, file: &Path) -> Result<String> {
    let commit = clean_commit(checkout)?;
    let stamp = || {
        let result: Value = serde_json::from_slice(&std::fs::read(file)?)?;
        let tested = result["commit"].as_str().context("the run had uncommitted changes")?;
        ensure!(tested == commit, "the run tested commit {tested}");
        let field = |name| result[name].as_str().with_context(|| format!("`{name}` is missing"));
        Ok(format!("{commit},{},{}", field("sources")?, field("evidenceFingerprint")?))
    };

    stamp().with_context(|| {
        format!(
            "{} is not a test result for commit {commit} (run `cargo xtask test --release-tier \
             --extended`, or pass the file from CI)",
            file.display()
        )
    })
}

/// Fails unless the build has evidence, and each required scenario is one of these tests.
pub(crate) fn check_scenarios_exist(cards: &Value, tests: &[String]) -> Result<()> {
    let mut missing = scenarios(cards)?;
    missing.retain(|scenario| count_matches(scenario, tests) == 0);
    ensure!(missing.is_empty(), "these scenarios match no test: {missing:#?}");
    Ok(())
}

/// Returns the required scenarios, if the build has evidence.
fn scenarios(cards: &Value) -> Result<Vec<&str>> {
    let status = &cards["evidenceStatus"];
    ensure!(status == "PASS", "{status}; run `cargo xtask evidence --no-run`");
    let scenarios: Vec<_> =
        cards["scenarios"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    ensure!(!scenarios.is_empty(), "the cards list no scenarios");
    Ok(scenarios)
}

/// Returns the required scenarios, if each of them passed.
fn verify<'c>(cards: &'c Value, count: &Count) -> Result<Vec<&'c str>> {
    let scenarios = scenarios(cards)?;
    let problem = |scenario: &&str| {
        let among = |tests: &[String]| count_matches(scenario, tests) > 0;
        let outcome = if among(&count.failures) {
            "failed"
        } else if among(&count.skipped) {
            "was skipped"
        } else if among(&count.successes) {
            return None;
        } else {
            "did not run"
        };
        Some(format!("\n    {scenario} {outcome}"))
    };
    let problems: String = scenarios.iter().filter_map(problem).collect();
    ensure!(problems.is_empty(), "not all passed:{problems}");

    Ok(scenarios)
}

/// How often a scenario, `FILE::TEST`, is among these test names.
/// A shared suite runs once for each implementation.
fn count_matches(scenario: &str, tests: &[String]) -> usize {
    let Some((file, test)) = scenario.split_once(".rs::") else {
        return 0;
    };
    // A test's path must contain the module that the file defines, unless that is the crate root.
    let module = file.rsplit('/').find(|part| *part != "mod").unwrap_or(file);
    let matches = |name: &&String| {
        let mut path = name.rsplit("::");
        path.next() == Some(test)
            && (["main", "lib"].contains(&module) || path.any(|part| part == module))
    };
    tests.iter().filter(matches).count()
}

/// The checked-out commit. Fails if there are uncommitted changes.
fn clean_commit(checkout: &Path) -> Result<String> {
    let changes = output(checkout, "git", &["status", "--porcelain"])?;
    ensure!(
        changes.is_empty(),
        "the checkout has uncommitted changes; commit or remove them:\n{changes}"
    );
    output(checkout, "git", &["rev-parse", "HEAD"])
}

fn output(folder: &Path, program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program)
        .args(arguments)
        .current_dir(folder)
        .output()
        .with_context(|| format!("start {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );

    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn write(file: &str, text: &str) -> Result<()> {
    let path = root().join(file);
    std::fs::create_dir_all(path.parent().unwrap_or(root()))
        .and_then(|()| std::fs::write(&path, text))
        .with_context(|| format!("write {file}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_found_by_its_whole_name() {
        let passed = ["relay::a_b", "outbox::relay::a_b", "a_b_c"].map(str::to_owned);
        assert_eq!(count_matches("tests/it/relay.rs::a_b", &passed), 2);
        assert_eq!(count_matches("tests/it/relay.rs::b", &passed), 0);
        assert_eq!(count_matches("tests/it/inbox.rs::a_b", &passed), 0);
        assert_eq!(count_matches("src/outbox/mod.rs::a_b", &passed), 1);
        assert_eq!(count_matches("tests/it/main.rs::a_b_c", &passed), 1);
    }

    #[test]
    fn names_scenarios_that_failed_were_skipped_or_did_not_run() {
        let mut count = Count::default();
        for result in ["a ... ok", "b ... ok", "b ... FAILED", "c ... ok", "c ... ignored, slow"] {
            count.read(&format!("test m::{result}"));
        }

        let check = |status: &str, scenarios: &[&str]| {
            let cards = json!({ "evidenceStatus": status, "scenarios": scenarios });
            verify(&cards, &count).map(|passed| passed.len())
        };
        assert_eq!(check("PASS", &["m.rs::a"]).unwrap(), 1);
        assert!(check("EVIDENCE_MISSING", &["m.rs::a"]).is_err());
        assert!(check("PASS", &[]).is_err());
        assert_eq!(
            check("PASS", &["m.rs::a", "m.rs::b", "m.rs::c", "m.rs::d"]).unwrap_err().to_string(),
            "not all passed:\n    m.rs::b failed\n    m.rs::c was skipped\n    m.rs::d did not run"
        );
    }

    #[test]
    fn stamps_only_the_unmodified_commit_that_was_tested() {
        let folder = tempfile::tempdir().unwrap();
        let (checkout, file) = (folder.path(), folder.path().join(".git/result.json"));
        let git =
            |line: &str| output(checkout, "git", &line.split(' ').collect::<Vec<_>>()).unwrap();
        let commit = "-c user.name=test -c user.email=test@localhost commit --no-gpg-sign --allow-empty -m test";
        let record = |commit: Option<&str>| {
            let result = json!({ "commit": commit, "sources": "s", "evidenceFingerprint": "f" });
            std::fs::write(&file, result.to_string()).unwrap();
        };

        let assert_rejected = |reason: &str| {
            let message = format!("{:#}", stamp(checkout, &file).unwrap_err());
            assert!(message.contains(reason), "{message}");
        };
        git("init");
        git(commit);
        let tested = git("rev-parse HEAD");
        assert_rejected("run `cargo xtask test --release-tier --extended`");

        record(None);
        assert_rejected("the run had uncommitted changes");
        record(Some(&tested));
        assert_eq!(stamp(checkout, &file).unwrap(), format!("{tested},s,f"));

        std::fs::write(checkout.join("new.rs"), "").unwrap();
        assert_rejected("new.rs");
        git("add new.rs");
        git(commit);
        assert_rejected(&format!("the run tested commit {tested}"));
    }
}
