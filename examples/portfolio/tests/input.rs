//! Parsing input lines, and the error messages for invalid ones.

use domain_core::identity::TenantMode;
use outbound_persistence_sqlite::SqliteStore;
use portfolio::{Business, Command, Error, SAMPLE_INPUT, contracts};

async fn execute(business: &Business, line: &str) -> Result<(), String> {
    let command = Command::parse(line).map_err(|findings| findings.to_string())?;
    business.execute(&command).await.map_err(|error| match error {
        Error::Refused(findings) => findings.to_string(),
        other => panic!("{other:?}"),
    })
}

#[tokio::test]
async fn every_line_becomes_an_event_or_a_refusal() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("portfolio.db");
    let store = SqliteStore::open(&file).await.unwrap();
    let published: Vec<_> = contracts().iter().map(Into::into).collect();
    store.publish(&published, 811, TenantMode::Optional).await.unwrap();
    let business = Business::in_file(&file).await.unwrap();

    for _ in 0..2 {
        for line in SAMPLE_INPUT.lines() {
            assert_eq!(execute(&business, line).await, Ok(()), "{line}");
        }
    }
    assert_eq!(business.committed().await.unwrap().len(), 12);

    let expected = [
        None,
        Some("/title: value is longer than 80"),
        Some("payload: with its envelope at most 811 bytes"),
        Some("/status: "),
        Some("not strict JSON: "),
        Some("twice"),
        Some("\"minutes\" is a required"),
        Some("/minutes: value is not of type"),
        Some("/minutes: value is greater than"),
        Some("/kind: one of"),
        Some("at the top: "),
        Some("/workLogId: no work log that is open"),
        Some("/onDisplayUntil: "),
        Some("/tags/1: "),
        Some("/eventId: another line has taken it"),
        Some("not strict JSON: "),
        None,
        None,
        Some("/edition: greater than"),
    ];

    let lines: Vec<_> = include_str!("../data/portfolio-with-refusals.ndjson").lines().collect();
    assert_eq!(lines.len(), expected.len());
    for (line, expected) in lines.iter().zip(expected) {
        let refusal = execute(&business, line).await.err();
        let fits = refusal
            .as_deref()
            .zip(expected)
            .map_or(refusal.is_none() && expected.is_none(), |(message, part)| {
                message.contains(part)
            });
        assert!(fits, "{line}\n{refusal:?}\n{expected:?}");
    }
    assert_eq!(business.committed().await.unwrap().len(), 15);
}
