//! Assigns the Rust tests to tiers: by rule, and by their measured times in
//! `.config/slow-tests.txt`.
//!
//! Invariant: CI and the release tier together run every test except those of Citus. CI includes
//! the default tier, and the release tier includes the extended one.

use std::collections::BTreeMap;

use serde_json::Value;

/// Each line is `TIER BINARY TEST`.
const SLOW_TESTS: &str = include_str!("../../.config/slow-tests.txt");
const RELEASE_MODULES: &str = "test(/(^|::)(release_tier|soak)::/)";
/// Tests that need released sources, the deployable binary or other languages' packages.
const CI_ONLY: &str = "binary(=compat) or binary(=production) or binary(=workers) or test(/^(runtime::dev_frameworks|wire::sdks)::/)";

/// They need a local build of Citus, so only the matrix runs them.
pub(crate) const CITUS: &str = "test(/^postgres::citus::/)";

/// When a test or a suite runs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Tier {
    #[default]
    Default,
    Ci,
    /// The part of the release tier that is too slow for CI, but quick enough for a job beside it.
    Extended,
    Release,
}

impl Tier {
    /// Whether a run of this tier also covers `other`.
    pub(crate) fn includes(self, other: Self) -> bool {
        self == other
            || matches!((self, other), (Self::Ci, Self::Default) | (Self::Release, Self::Extended))
    }

    /// The nextest filterset of its Rust tests.
    pub(crate) fn filterset(self) -> String {
        let extended = listed("extended");
        let release = format!("{RELEASE_MODULES} or {} or {extended}", listed("release"));
        match self {
            Self::Default => format!("not ({release} or {CITUS} or {CI_ONLY} or {})", listed("ci")),
            Self::Ci => format!("not ({release} or {CITUS})"),
            Self::Extended => extended,
            Self::Release => release,
        }
    }
}

/// The filterset of the tests that are listed for a tier.
fn listed(tier: &str) -> String {
    let mut binaries = BTreeMap::<_, Vec<_>>::new();
    for entry in entries(SLOW_TESTS) {
        if let [listed_tier, binary, test] = entry[..]
            && listed_tier == tier
        {
            binaries.entry(binary).or_default().push(test);
        }
    }

    let filters = binaries
        .iter()
        .map(|(binary, tests)| format!("(binary(={binary}) and test(/^({})$/))", tests.join("|")));
    Vec::from_iter(filters).join(" or ")
}

fn entries(list: &str) -> impl Iterator<Item = Vec<&str>> {
    let lines = list.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_whitespace().collect())
}

/// Finds ignored tests, empty binaries and outdated entries of the slow tests in nextest's list of
/// all binaries.
pub(crate) fn problems(binaries: &[Value]) -> Vec<String> {
    problems_with(SLOW_TESTS, binaries)
}

fn problems_with(slow_tests: &str, binaries: &[Value]) -> Vec<String> {
    let mut problems = Vec::new();
    for binary in binaries {
        let name = &binary["binary-name"];
        let tests: Vec<_> = binary["testcases"].as_object().into_iter().flatten().collect();
        if tests.is_empty() {
            problems.push(format!("{name} has no tests; set `test = false` on it"));
        }
        let ignored = tests.iter().filter(|(_, case)| case["ignored"] == true);
        problems.extend(ignored.map(|(test, _)| format!("{name} {test} is ignored")));
    }

    for entry in entries(slow_tests) {
        let exists = match entry[..] {
            ["ci" | "extended" | "release", name, test] => binaries.iter().any(|binary| {
                binary["binary-name"] == name && binary["testcases"][test].is_object()
            }),
            _ => false,
        };
        if !exists {
            problems.push(format!("slow-tests.txt: `{}` matches no test", entry.join(" ")));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reports_ignored_tests_empty_binaries_and_outdated_entries() {
        let binaries = [
            json!({"binary-name": "it", "testcases": {"a": {"ignored": false}, "b": {"ignored": true}}}),
            json!({"binary-name": "lib", "testcases": {}}),
        ];
        assert_eq!(
            problems_with("# A comment\nci it a\nrelease it c\nnever it a\n", &binaries),
            [
                r#""it" b is ignored"#,
                r#""lib" has no tests; set `test = false` on it"#,
                "slow-tests.txt: `release it c` matches no test",
                "slow-tests.txt: `never it a` matches no test",
            ]
        );
    }
}
