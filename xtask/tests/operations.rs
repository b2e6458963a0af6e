//! Checks that the codes and metrics in the source agree with the runbooks, alerts and dashboard.
//!
//! Invariant: every code has a runbook, every runbook has a code, and alerts use only metrics that
//! exist.
#![forbid(unsafe_code)]

use domain_core::failure::{FailureClass, THROTTLED};
use domain_core::severity::{SEVERITIES, Severity};
use std::collections::BTreeSet;
use std::path::Path;

type Words = BTreeSet<String>;

/// The sources that define the codes of a running process.
const CODE_SOURCES: &[&str] = &[
    "adapters/inbound/messaging-kafka/src",
    "adapters/inbound/operator-http/src/guard.rs",
    "adapters/inbound/operator-http/src/identity/keys.rs",
    "adapters/inbound/operator-http/src/identity/rejection.rs",
    "adapters/outbound/persistence-postgres/src/migrate/citus.rs",
    "adapters/outbound/telemetry/src/log.rs",
    "app-bootstrap/src/runtime/database.rs",
    "app-bootstrap/src/runtime/changes.rs",
    "app-bootstrap/src/runtime/reload.rs",
    "app-bootstrap/src/runtime/schema_watch.rs",
    "app-bootstrap/src/runtime/supervisor.rs",
    "app-bootstrap/src/commands/serve.rs",
    "app-bootstrap/src/runtime/status_endpoints.rs",
    "application-core/src/debezium/cdc/findings.rs",
    "application-core/src/debezium/cutover/finding.rs",
    "application-core/src/health",
    "application-core/src/jobs",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace")
}

/// The text of a file, or of every file in a folder but those of tests.
fn read(path: &str) -> String {
    let path = root().join(path);
    if path.is_dir() {
        let files = std::fs::read_dir(&path).expect("a folder");
        let files = files.map(|file| file.expect("a file").path());
        let files = files.filter(|file| !file.to_string_lossy().contains("test"));
        return files.map(|file| read(&file.to_string_lossy())).collect();
    }
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn words(text: &str, belongs: impl Fn(char) -> bool) -> impl Iterator<Item = &str> {
    text.split(move |character| !belongs(character)).filter(|word| !word.is_empty())
}

fn is_code(word: &str) -> bool {
    word.len() > 3
        && word.chars().all(|character| character.is_ascii_uppercase() || character == '_')
}

/// Every code that a process reports, and those that only alerts use.
fn codes() -> Words {
    let mut codes: Words = FailureClass::ALL
        .iter()
        .map(|class| class.as_str().to_owned())
        .chain([THROTTLED.to_owned()])
        .collect();
    for path in CODE_SOURCES {
        let source = read(path);
        let quoted = source.split('"').filter(|text| is_code(text));
        codes.extend(quoted.map(str::to_owned));
    }

    let alerts = read("config/deploy/prometheus/alerts.yml");
    let given = alerts.lines().filter_map(|line| line.split_once("code: "));
    codes.extend(given.map(|(_, code)| code.trim_end_matches('}').to_owned()));
    codes
}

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

#[test]
fn every_code_has_one_severity_and_the_alerts_follow_it() {
    const FILE: &str = "config/deploy/prometheus/alerts.yml";
    const GENERATED: [&str; 2] = ["CountersignStandsStill", "CountersignOtherProblem"];
    let listed = Vec::from_iter(SEVERITIES.iter().map(|(code, _)| *code));
    assert_eq!(
        listed,
        Vec::from_iter(codes()),
        "domain-core/src/severity.rs must list every code, in order"
    );

    let alerts = read(FILE);
    let rules = alerts.split("- alert: ").skip(1);
    let (generated, written): (Vec<_>, Vec<_>) =
        rules.partition(|rule| GENERATED.iter().any(|name| rule.starts_with(name)));

    let mut has_rule = BTreeSet::new();
    for rule in written {
        let (rule, _) = rule.split_once("annotations:").unwrap();
        for code in words(rule, |character| character.is_ascii_alphabetic() || character == '_')
            .filter(|word| is_code(word))
        {
            let label = format!("severity: {}", Severity::of(code));
            assert!(
                listed.contains(&code) && rule.contains(&label),
                "{code} needs {label}: {rule}"
            );
            has_rule.insert(code);
        }
    }

    let is_left = |code: &str, severity| !has_rule.contains(code) && Severity::of(code) == severity;
    let (mut pages, mut no_tickets) = (listed.clone(), listed);
    pages.retain(|code| is_left(code, Severity::Page));
    no_tickets.retain(|code| !is_left(code, Severity::Ticket));
    let mut expected = alerts.clone();
    assert_eq!(generated.len(), GENERATED.len());

    for (rule, codes) in generated.into_iter().zip([pages, no_tickets]) {
        let (mut parts, list) = (Vec::from_iter(rule.split('"')), codes.join("|"));
        parts[1] = &list;
        expected = expected.replace(rule, &parts.join("\""));
    }

    if std::env::var_os("COUNTERSIGN_UPDATE").is_some() {
        // Other tests are reading the file.
        let draft = root().join(FILE).with_extension("new");
        std::fs::write(&draft, &expected).unwrap();
        std::fs::rename(draft, root().join(FILE)).unwrap();
    }
    assert!(read(FILE) == expected, "set COUNTERSIGN_UPDATE=1 to update {FILE}");
}

/// Source code without its log statements.
fn without_logging(source: &str) -> String {
    let mut is_logging = false;
    let lines = source.lines().filter(|line| {
        let is_logged = is_logging || line.contains("report!(") || line.contains("tracing::");
        let ends = line.ends_with(");") || line.trim_start().starts_with(')');
        is_logging = is_logged && !ends;
        !is_logged
    });
    lines.collect()
}

/// The test above gives every code a rule.
/// Most rules watch findings, so a code that is only logged would never fire one.
#[test]
fn every_ticket_and_page_can_fire_a_rule() {
    // A process exits when a task fails, and a job stalls if its statement keeps being refused.
    const FIRES_AS: [(&str, &str); 2] = [("TASK_FAILED", "DOWN"), ("STORE_REFUSED", "JOB_STALLED")];
    let mut raised: String = CODE_SOURCES.iter().map(|path| read(path)).collect();

    // This file's findings are those of `countersign status`, unless a job calls their constructor.
    raised = raised.replace(&read("application-core/src/health/deployment.rs"), "");

    let (before, list) = raised.split_once("const LOGGED_AT_SOURCE").unwrap();
    let raised = without_logging(&[before, list.split_once("];").unwrap().1].concat());
    let alerts = read("config/deploy/prometheus/alerts.yml");

    let mut silent = Vec::new();
    for &(code, severity) in SEVERITIES.iter().filter(|(_, severity)| *severity != Severity::Notice)
    {
        let fired =
            FIRES_AS.iter().find(|(logged, _)| *logged == code).map_or(code, |(_, fired)| fired);
        assert_eq!(Severity::of(fired), severity, "{code}");
        let is_finding = FailureClass::from_name(fired).is_some()
            || raised.contains(&format!("\"{fired}\""))
            || raised.contains(&format!("Finding::{}(", fired.to_lowercase()));
        if !is_finding && !alerts.contains(&format!("code: {fired}}}")) {
            silent.push(code);
        }
    }
    assert!(silent.is_empty(), "only logged, so no alert fires: {silent:?}");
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
