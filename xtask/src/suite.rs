//! The suites of `cargo xtask test`, their tiers and their commands. A *tier* says when a suite
//! runs: by default, in CI, or before a release. Each command is a *step* of the report.
//!
//! Invariant: new crates, clients, golden vectors and pages are discovered automatically.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::ValueEnum as _;

use crate::nextest::{self, Selection};
use crate::step::{LONG_LIMIT, Step};
use crate::tiers::Tier;
use crate::{admin, cargo, root};

const RELEASE_FAULT_MINUTES: u64 = 10;
const FIRST_SEED: u64 = 1;

/// Steps that are run together.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Suite {
    /// Source formatting.
    Format,
    /// Lints, on everything and with every feature.
    Clippy,
    /// The API documentation, with warnings denied.
    Rustdoc,
    /// Lints for shell scripts, Python and the console's JavaScript.
    Lint,
    /// Licences, bans and sources of dependencies, and advisories if their database is reachable.
    Deny,
    /// The tests of every crate but this one, with every feature.
    Rust,
    /// The examples in the API documentation.
    Doctests,
    /// This program, and the architecture.
    Xtask,
    /// The journal under systematically explored thread interleavings.
    Interleavings,
    /// Golden vectors, by the independent programs beside them.
    Golden,
    /// The libraries for other languages.
    Clients,
    /// The operators' console in a real browser.
    Console,
    /// A smoke run of every benchmark.
    Benches,
    /// The README's demos.
    Demo,
    /// The shell commands in the documentation.
    Docs,
    /// Deployment and alert files, checked with their own tools.
    Deployment,
    /// The operator API, with requests generated from its OpenAPI description.
    Api,
    /// The tests that are too slow for CI, the cards' required scenarios, and the stored data of
    /// every release.
    Extended,
    /// Soak tests, the last release and its client suites, and the NATS tests on every server
    /// version.
    Releases,
    /// The type generators of the recipes page, and a copy of the orders example outside the
    /// workspace.
    Recipes,
    /// Lints with feature sets that need a build of their own.
    Features,
    /// Ten minutes of fault injection, and the NATS fault tests on clusters.
    Faults,
    /// Fifty seeds of the administration test.
    Admin,
}

impl Tier {
    /// Its suites. The longest come first, so that concurrent ones end at about the same time.
    pub(crate) fn suites(self) -> Vec<Suite> {
        let mut suites = Suite::value_variants().to_vec();
        suites.retain(|suite| self.includes(suite.tier()));
        suites.sort_by_key(|suite| *suite != Suite::Clients);
        suites
    }
}

impl Suite {
    /// The suites that need neither servers nor the test build. They run first, in this order.
    pub(crate) const STATIC: [Self; 5] =
        [Self::Format, Self::Xtask, Self::Lint, Self::Deny, Self::Clippy];

    fn tier(self) -> Tier {
        match self {
            Self::Rust | Self::Doctests | Self::Xtask | Self::Golden => Tier::Default,
            Self::Format
            | Self::Clippy
            | Self::Lint
            | Self::Deny
            | Self::Clients
            | Self::Console
            | Self::Demo
            | Self::Docs
            | Self::Deployment => Tier::Ci,
            Self::Extended | Self::Api => Tier::Extended,
            Self::Interleavings
            | Self::Rustdoc
            | Self::Features
            | Self::Benches
            | Self::Releases
            | Self::Recipes
            | Self::Faults
            | Self::Admin => Tier::Release,
        }
    }

    /// Whether it has the machine to itself.
    /// These suites also replace the binaries that the others run.
    pub(crate) fn runs_alone(self) -> bool {
        matches!(self, Self::Rust | Self::Doctests) || Tier::Release.includes(self.tier())
    }

    /// Whether it runs binaries of the test build without building them.
    pub(crate) fn uses_test_build(self) -> bool {
        use Suite::{
            Api, Clients, Console, Demo, Deployment, Docs, Extended, Recipes, Releases, Rust,
        };

        matches!(
            self,
            Rust | Clients
                | Console
                | Demo
                | Deployment
                | Docs
                | Api
                | Recipes
                | Extended
                | Releases
        )
    }

    /// The argument of `xtask/setup.sh` for tools that only this suite needs.
    pub(crate) fn extra_tools(self) -> Option<&'static str> {
        match self {
            Self::Console => Some("console"),
            Self::Deny => Some("deny"),
            Self::Deployment => Some("deployment"),
            Self::Extended => Some("frameworks"),
            Self::Lint => Some("lint"),
            _ => None,
        }
    }

    /// Its commands.
    pub(crate) fn steps(self, selection: &Selection) -> Result<Vec<Step>> {
        Ok(match self {
            Self::Format => vec![step("format", cargo(), "fmt --all --check")],
            Self::Clippy => clippy(),
            Self::Features => feature_sets(),
            Self::Rustdoc => vec![rustdoc()],
            Self::Lint => vec![Step::new(
                "shell, Python and JavaScript lints",
                Command::new(root().join("xtask/lint.sh")),
            )],
            Self::Deny => vec![
                step(
                    "licences, bans, sources",
                    cargo(),
                    "deny check --hide-inclusion-graph bans licenses sources",
                ),
                Step::new("advisories", shell(ADVISORIES)),
            ],
            Self::Rust => vec![Step::new("Rust", selection.command()?).within(LONG_LIMIT)],
            Self::Doctests => vec![Step::new("doctests", nextest::on_build("test --doc"))],
            Self::Extended => {
                let mut steps = extended_scripts()?;
                steps.extend(pages(Tier::Extended)?);
                steps.push(step("demo outbox", program("xtask"), "demo outbox --no-build"));
                steps
            }
            Self::Releases => releases()?,
            Self::Faults => faults(RELEASE_FAULT_MINUTES, FIRST_SEED)?,
            Self::Admin => admin::Options::RELEASE.steps(FIRST_SEED)?,
            Self::Xtask => vec![step("xtask and architecture", cargo(), "test -p xtask")],
            Self::Interleavings => vec![interleavings()],
            Self::Golden => golden()?,
            Self::Clients => clients()?,
            Self::Console => {
                let test = with_binary("adapters/inbound/operator-http/browser/test.sh");
                vec![Step::new("console in a browser", test)]
            }
            Self::Recipes => {
                let test = with_binary("shared-contract/clients/recipes.sh");
                let copy = Command::new(root().join("examples/orders/standalone/test.sh"));
                vec![
                    Step::new("type generators", test),
                    Step::new("orders outside the workspace", copy).within(LONG_LIMIT),
                ]
            }
            Self::Benches => {
                let mut command = nextest::on_build("test");
                command.args(["--bench", "*", "--", "--quick"]);
                vec![Step::new("benches, a little of each", command)]
            }
            Self::Demo => demos(),
            Self::Docs => {
                let mut steps = pages(Tier::Ci)?;
                let schema = Command::new(root().join("xtask/schema.sh"));
                steps.push(Step::new("schema description", schema));
                steps
            }
            Self::Deployment => {
                let test = Command::new(root().join("config/deploy/test.sh"));
                vec![Step::new("deployment", test)]
            }
            Self::Api => {
                let test = with_binary("adapters/inbound/operator-http/tests/description/test.sh");
                vec![Step::new("answers as described", test)]
            }
        })
    }
}

fn clippy() -> Vec<Step> {
    // The same packages as in the test build, whose macros and build scripts are then reused.
    let workspace = nextest::on_build("clippy");
    vec![
        step("clippy", workspace, "--all-targets --keep-going -- -D warnings"),
        step("clippy of xtask", cargo(), "clippy -p xtask --all-targets -- -D warnings"),
    ]
}

fn feature_sets() -> Vec<Step> {
    let deployed = "clippy -p app-bootstrap --no-default-features -- -D warnings";
    // Every workspace build enables the adapters' optional features, which a library's user does
    // not get.
    let libraries = "check -p countersign-operations -p outbound-journal";
    let containers = "clippy -p xtask --all-features -- -D warnings";
    vec![
        step("the binary with only its own features", cargo(), deployed),
        step("libraries without optional features", cargo(), libraries),
        step("xtask with containers", cargo(), containers),
    ]
}

fn rustdoc() -> Step {
    let mut command = nextest::on_build("doc");
    command.env("RUSTDOCFLAGS", "-D warnings");
    // `--examples` brings in the dev-dependencies' features, so the dependencies that clippy
    // checked are reused.
    step("rustdoc", command, "--no-deps --lib --examples --keep-going")
}

fn releases() -> Result<Vec<Step>> {
    let release = Tier::Release.filterset();
    let extended = Tier::Extended.filterset();
    let soaks = nextest::run_only(&format!("({release}) and not ({extended})"))?;

    let mut nats = nextest::run_only("binary(bundle)")?;
    nats.envs([nextest::ALL_NATS_VERSIONS]);

    let mut simulations = nextest::run_only("package(~conformance) and test(/^simulation::/)")?;
    simulations.env("COUNTERSIGN_SIM_SEEDS", "2000");
    Ok(vec![
        Step::new("soaks and releases", soaks).within(2 * LONG_LIMIT),
        Step::new("more simulated histories", simulations),
        Step::new("NATS versions", nats),
    ])
}

fn interleavings() -> Step {
    // Everything it needs is compiled for this alone, so it has a folder of its own.
    let model = "test -p outbound-journal --test model --target-dir target/shuttle";
    let mut command = cargo();
    command.env("RUSTFLAGS", "--cfg shuttle");
    step("interleavings of the journal", command, model)
}

fn demos() -> Vec<Step> {
    let mut steps = vec![step("demo", program("countersign"), "demo")];
    steps.extend(
        ["demo journal", "demo sessions", "demo nats"]
            .map(|name| step(name, program("xtask"), &format!("{name} --no-build"))),
    );
    steps
}

/// The extended tier's Rust tests, the tests that `scenarios` selects, and CI's compatibility
/// checks on every release.
pub(crate) fn extended_rust_tests(scenarios: &str) -> Result<Step> {
    let extended = Tier::Extended.filterset();
    let ci = Tier::Ci.filterset();
    let filterset = format!("{extended} or {scenarios} or (binary(=compat) and {ci})");
    let mut command = nextest::run_only(&filterset)?;
    command.env("COUNTERSIGN_TEST_RELEASES", "all");
    Ok(Step::new("extended Rust tests", command).within(LONG_LIMIT))
}

/// Each `test-extended.sh` runs what the `test.sh` beside it leaves out.
fn extended_scripts() -> Result<Vec<Step>> {
    let scripts = tracked("*/test-extended.sh")?;
    let steps = scripts.iter().map(|script| {
        let folder = Path::new(script).parent().and_then(Path::file_name);
        let name = format!("extended {}", folder.unwrap_or_default().display());
        Step::new(name, with_binary(script))
    });
    Ok(steps.collect())
}

/// Fault injection for this many minutes, then the NATS fault tests on three-node clusters.
pub(crate) fn faults(minutes: u64, seed: u64) -> Result<Vec<Step>> {
    // Starting, draining and checking come on top of the faults.
    let limit = Duration::from_mins(minutes + minutes / 2 + 10);
    let tests = "binary(faults) and not test(/^(admin::soak|silent::release_tier)::/)";
    let mut faults = nextest::run_within(limit, tests)?;
    faults
        .args(["--success-output", "immediate", "--test-threads", "2"])
        .env("COUNTERSIGN_FAULT_SECONDS", (minutes * 60).to_string())
        .env("COUNTERSIGN_FAULT_SEED", seed.to_string());

    let mut nats = nextest::run_only("binary(bundle) and test(/^faults::/)")?;
    nats.args(["--test-threads", "2"]);
    nats.envs([("COUNTERSIGN_NATS_CLUSTER", "1"), nextest::ALL_NATS_VERSIONS]);
    Ok(vec![
        Step::new("faults", faults).within(LONG_LIMIT + 3 * limit),
        Step::new("NATS faults on clusters", nats),
    ])
}

fn step(name: &str, mut command: Command, arguments: &str) -> Step {
    command.args(arguments.split(' '));
    Step::new(name, command)
}

/// A program of the test build.
fn program(name: &str) -> Command {
    Command::new(root().join("target/debug").join(name))
}

/// A script of this workspace, with the test build's `countersign` on its path.
fn with_binary(script: &str) -> Command {
    let path = crate::setup::path().display().to_string();
    let mut command = Command::new(root().join(script));
    command.env("PATH", format!("{}/target/debug:{path}", root().display()));
    command
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["-euo", "pipefail", "-c", script]);
    command
}

/// An unreachable database is reported as a test harness reports a skipped test.
const ADVISORIES: &str = "
    if timeout 120 cargo deny fetch db < /dev/null; then
        cargo deny check --disable-fetch advisories
    else
        echo 'advisories: NOT CHECKED, because their database is unreachable'
        echo 'test result: skipped. 0 passed; 0 failed; 1 ignored'
    fi";

/// The files that match a Git pathspec, without the ignored ones.
fn tracked(pathspec: &str) -> Result<Vec<String>> {
    let listed = Command::new("git")
        .args(["ls-files", "--cached", "--others", "--exclude-standard"])
        .arg(pathspec)
        .current_dir(root())
        .output()
        .with_context(|| format!("list {pathspec}"))?;
    let listed = String::from_utf8_lossy(&listed.stdout);
    Ok(listed.lines().map(str::to_owned).collect())
}

/// The Python programs in `golden` folders, which recompute and compare the golden vectors.
fn golden() -> Result<Vec<Step>> {
    let programs = tracked("*/golden/*.py")?;
    let steps = programs.iter().map(|program| {
        let name = Path::new(program).file_stem().unwrap_or_default().display();
        step(&format!("golden {name}"), Command::new("python3"), &format!("{program} --check"))
    });
    Ok(steps.collect())
}

/// Each folder but those of Rust has a program `test.sh`; one without it fails to start.
fn clients() -> Result<Vec<Step>> {
    let folders =
        entries("shared-contract/clients")?.into_iter().filter(|path| !path.ends_with("messaging"));
    let others = folders.filter(|path| path.is_dir() && !path.join("Cargo.toml").exists());
    let steps = others.map(|folder| {
        let name = folder.file_name().unwrap_or_default().display().to_string();
        let mut command = Command::new(folder.join("test.sh"));
        command.current_dir(folder);
        Step::new(format!("client {name}"), command)
    });
    Ok(steps.collect())
}

const EXTENDED_BLOCK: &str = "<!-- extended -->";

/// The README and the guides with a line `<!-- run -->`: their `sh` blocks run as one script, in a
/// new folder, with `countersign` on the path and `$COUNTERSIGN_SOURCE` for this workspace.
///
/// CI leaves out a block that follows a line `<!-- extended -->`.
/// The extended tier runs those pages whole, and only it runs a page without `<!-- run -->`.
fn pages(tier: Tier) -> Result<Vec<Step>> {
    let mut steps = Vec::new();
    for page in [root().join("README.md")].into_iter().chain(entries("docs/guides")?) {
        let text = match page.extension() {
            Some(extension) if extension == "md" => std::fs::read_to_string(&page)?,
            _ => continue,
        };

        let marker = if tier == Tier::Extended { EXTENDED_BLOCK } else { "<!-- run -->" };
        if text.lines().any(|line| line == marker) {
            let name = page.file_name().unwrap_or_default().display().to_string();
            let folder = root().join("target/pages").join(&name);
            let _ = std::fs::remove_dir_all(&folder);
            std::fs::create_dir_all(&folder).context("make a folder for a page")?;

            let mut command = shell(&format!(
                "export PATH={root}/target/debug:$PATH COUNTERSIGN_SOURCE={root}\n\
                 source {root}/xtask/page.sh\n{}",
                blocks(&text, tier),
                root = root().display()
            ));
            command.current_dir(folder);
            steps.push(Step::new(name, command));
        }
    }
    Ok(steps)
}

/// The contents of a page's `sh` code blocks. A line `<!-- until: CONDITION -->` waits for a shell
/// condition, where the page tells its reader what to expect. After a line `<!-- file: NAME -->`,
/// the next block, in any language, is appended to that file.
fn blocks(page: &str, tier: Tier) -> String {
    let mut inside = false;
    let mut skip_next = false;
    let mut script = String::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(file) = directive(line, "file") {
            let block = lines.by_ref().skip_while(|line| !line.starts_with("```")).skip(1);
            let text: Vec<_> = block.take_while(|line| *line != "```").collect();
            script.extend(["cat >> ", file, " <<'BLOCK'\n", &text.join("\n"), "\nBLOCK\n"]);
            continue;
        }

        match line {
            EXTENDED_BLOCK => skip_next = tier != Tier::Extended,
            "```sh" => inside = !std::mem::take(&mut skip_next),
            "```" => inside = false,
            _ if inside => script.extend([line, "\n"]),
            _ => script.extend(wait(line)),
        }
    }
    script
}

/// The command for a line `<!-- until: CONDITION -->`.
fn wait(line: &str) -> Option<String> {
    let condition = directive(line, "until")?;
    Some(format!("eventually '{}'\n", condition.replace('\'', r"'\''")))
}

/// The value in a line `<!-- NAME: VALUE -->`.
fn directive<'l>(line: &'l str, name: &str) -> Option<&'l str> {
    line.strip_prefix("<!-- ")?.strip_prefix(name)?.strip_prefix(": ")?.strip_suffix(" -->")
}

/// The sorted entries of a folder; none when it does not exist.
fn entries(folder: &str) -> Result<Vec<PathBuf>> {
    let folder = root().join(folder);
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let listed =
        std::fs::read_dir(&folder).with_context(|| format!("list {}", folder.display()))?;
    let mut paths = listed.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shell_blocks_of_a_page_are_run() {
        let page = "a\n```sh\ncd x\nls\n```\nb\n```toml\nc = 1\n```\n```sh\npwd\n```\n";
        assert_eq!(blocks(page, Tier::Ci), "cd x\nls\npwd\n");
        let page = format!("{EXTENDED_BLOCK}\n{page}");
        assert_eq!(blocks(&page, Tier::Ci), "pwd\n");
        assert_eq!(blocks(&page, Tier::Extended), "cd x\nls\npwd\n");
    }

    #[test]
    fn a_block_after_a_file_name_is_appended_to_that_file() {
        let page = "<!-- file: a.py -->\n\n```python\nx = '$y'\n\nz\n```\n```sh\nls\n```\n";
        assert_eq!(blocks(page, Tier::Ci), "cat >> a.py <<'BLOCK'\nx = '$y'\n\nz\nBLOCK\nls\n");
    }

    #[test]
    fn a_page_waits_for_its_conditions() {
        let page = "```sh\nls\n```\n<!-- until: grep 'a b' log -->\n<!-- other -->\n";
        assert_eq!(blocks(page, Tier::Ci), "ls\neventually 'grep '\\''a b'\\'' log'\n");
    }

    #[test]
    fn advisories_count_as_skipped_only_without_their_database() {
        // The argument is the body of a fake `cargo`: the download fails, everything succeeds, and
        // only the download succeeds.
        let outcome = |cargo: &str| {
            let script =
                format!("timeout() {{ \"${{@:2}}\"; }}; cargo() {{ {cargo}; }}; {ADVISORIES}");
            let (_, count) = Step::new("advisories", shell(&script)).run(&[], |_| {});
            count.line()
        };
        assert_eq!(outcome("false"), "0 passed, 0 failed, 1 skipped");
        assert_eq!(outcome("true"), "1 passed, 0 failed");
        assert_eq!(outcome("[ $2 = fetch ]"), "0 passed, 1 failed");
    }

    #[test]
    fn golden_programs_are_found() {
        assert!(golden().unwrap().len() > 3);
    }
}
