//! Checks that the problem codes and the metrics agree with the runbooks, alerts and dashboard.
//!
//! A *code*, such as `BACKLOG_AGE`, names a problem that operators see. A runbook covers several
//! codes, each in a section, and each code also has a file that only links to its section.
//! `COUNTERSIGN_UPDATE=1` rewrites those files and the generated alert rules.
//!
//! Invariant: every code has a runbook, every runbook has a code, and alerts use only metrics that
//! exist.
#![forbid(unsafe_code)]

use domain_core::failure::FailureClass;
use domain_core::severity::{SEVERITIES, Severity};
use std::collections::BTreeSet;
use std::path::Path;

type Words = BTreeSet<String>;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

fn read(path: &str) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn words(text: &str, belongs: impl Fn(char) -> bool) -> impl Iterator<Item = &str> {
    text.split(move |character| !belongs(character)).filter(|word| !word.is_empty())
}

/// Whether a word has the form of a code. The shortest code, `DOWN`, has four letters.
fn is_code(word: &str) -> bool {
    word.len() > 3
        && word.chars().all(|character| character.is_ascii_uppercase() || character == '_')
}

fn codes() -> Words {
    SEVERITIES.iter().map(|(code, _)| (*code).to_owned()).collect()
}

/// The names of the files in `runbooks/`: both the runbooks and the codes' link files.
fn pages() -> Words {
    let files = std::fs::read_dir(root().join("runbooks")).expect("runbooks");
    let names = files.map(|file| file.expect("a file").file_name().into_string().expect("text"));
    let names = names.filter(|name| name != "README.md");
    names.map(|name| name.trim_end_matches(".md").to_owned()).collect()
}

/// The metric names in an expression, without histogram suffixes.
fn metrics(text: &str) -> Words {
    let names = words(text, |character| character.is_ascii_alphanumeric() || character == '_');
    let names = names
        .filter(|name| name.starts_with("countersign_") || name.starts_with("messaging_client_"));
    names.map(|name| name.trim_end_matches("_bucket").to_owned()).collect()
}

#[test]
fn every_code_has_one_section_and_a_file_that_links_to_it() {
    let index = read("runbooks/README.md");
    // Each runbook, and each of its sections, is linked from the index.
    let mut covered = Words::new();
    for page in pages().into_iter().filter(|page| !is_code(page)) {
        let text = read(&format!("runbooks/{page}.md"));
        assert!(index.contains(&format!("]({page}.md)")), "README.md lacks {page}");
        let title = text.lines().next().unwrap().trim_start_matches("# ");
        let headings = text.lines().filter_map(|line| line.strip_prefix("## "));

        for code in headings.filter(|heading| is_code(heading)) {
            assert!(covered.insert(code.to_owned()), "{code} has two sections");
            let target = format!("({page}.md#{})", code.to_lowercase());
            assert!(index.contains(&target), "README.md lacks {target}");
            // Alerts and the API's `runbook` field name this file.
            let file = format!("runbooks/{code}.md");
            let link = format!("[{title}: {code}]{target}\n");
            if std::env::var_os("COUNTERSIGN_UPDATE").is_some() {
                std::fs::write(root().join(&file), &link).unwrap();
            }
            assert_eq!(read(&file), link, "set COUNTERSIGN_UPDATE=1 to write it");
        }
    }
    assert_eq!(covered, codes());

    let files: Words = pages().into_iter().filter(|page| is_code(page)).collect();
    assert_eq!(files, covered);
}

/// Asserts that each rule names only known codes, and has their severity. Returns those codes.
fn check_written_rules<'a>(rules: &[&'a str], known_codes: &[&str]) -> BTreeSet<&'a str> {
    let mut codes = BTreeSet::new();
    for &rule in rules {
        let (rule, _) = rule.split_once("annotations:").expect("a rule has annotations");
        for code in words(rule, |character| character.is_ascii_alphabetic() || character == '_')
            .filter(|word| is_code(word))
        {
            let label = format!("severity: {}", Severity::of(code));
            assert!(
                known_codes.contains(&code) && rule.contains(&label),
                "{code} needs {label}: {rule}"
            );
            codes.insert(code);
        }
    }
    codes
}

#[test]
fn every_code_has_one_severity_and_the_alerts_follow_it() {
    const FILE: &str = "config/deploy/prometheus/alerts.yml";
    // The first rule pages for the codes that it lists. The second opens a ticket for all others
    // than those that it lists.
    const GENERATED: [&str; 2] = ["CountersignStandsStill", "CountersignOtherProblem"];

    // The list of codes is sorted, and has every class of delivery failure.
    let listed = Vec::from_iter(SEVERITIES.iter().map(|(code, _)| *code));
    assert!(listed.is_sorted(), "domain-core/src/severity.rs must list the codes in order");
    for class in FailureClass::ALL {
        assert!(listed.contains(&class.as_str()), "{class} has no severity");
    }

    let alerts = read(FILE);
    let rules = alerts.split("- alert: ").skip(1);
    let (generated, written): (Vec<_>, Vec<_>) =
        rules.partition(|rule| GENERATED.iter().any(|name| rule.starts_with(name)));

    // A code that no handwritten rule names is left to the generated ones.
    let codes_with_written_rule = check_written_rules(&written, &listed);

    let needs_generated_rule = |code: &str, severity| {
        !codes_with_written_rule.contains(code) && Severity::of(code) == severity
    };
    let mut paging_codes = listed.clone();
    paging_codes.retain(|code| needs_generated_rule(code, Severity::Page));
    let mut codes_without_ticket = listed;
    codes_without_ticket.retain(|code| !needs_generated_rule(code, Severity::Ticket));

    // The file must equal its own text with the two lists filled in.
    let mut expected = alerts.clone();
    assert_eq!(generated.len(), GENERATED.len());

    for (rule, codes) in generated.into_iter().zip([paging_codes, codes_without_ticket]) {
        // A rule's list of codes is its first quoted string.
        let (mut parts, list) = (Vec::from_iter(rule.split('"')), codes.join("|"));
        parts[1] = &list;
        expected = expected.replace(rule, &parts.join("\""));
    }

    if std::env::var_os("COUNTERSIGN_UPDATE").is_some() {
        // Replace the file atomically, because other tests are reading it.
        let draft = root().join(FILE).with_extension("new");
        std::fs::write(&draft, &expected).unwrap();
        std::fs::rename(draft, root().join(FILE)).unwrap();
    }
    assert!(read(FILE) == expected, "set COUNTERSIGN_UPDATE=1 to update {FILE}");
}

#[test]
fn every_runbook_ends_by_checking_for_missing_events() {
    for page in pages().into_iter().filter(|page| !is_code(page)) {
        let text = read(&format!("runbooks/{page}.md"));
        let (_, last) = text.rsplit_once("\n## ").unwrap();
        assert!(last.starts_with("Verify recovery\n"), "{page}");
        let mut commands = last.lines().filter(|line| line.starts_with("countersign "));
        let proof = "countersign reconciliation status";
        assert!(commands.next_back().unwrap().starts_with(proof), "{page}");
    }
}

#[test]
fn alerts_and_dashboard_use_metrics_that_exist_and_leave_none_out() {
    let registry = read("docs/reference/metrics.md");
    let rows: String = registry.lines().filter(|line| line.starts_with("| `")).collect();
    let alerts = metrics(&read("config/deploy/prometheus/alerts.yml"));
    let dashboard = metrics(&read("config/deploy/grafana/countersign.json"));
    let used: Words = alerts.union(&dashboard).cloned().collect();
    assert_eq!(used, metrics(&rows));
}
