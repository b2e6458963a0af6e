//! Parsing input lines, and the error messages for invalid ones.

use domain_core::identity::TenantMode;
use outbound_persistence_sqlite::SqliteStore;
use portfolio::{Business, Command, Error, SAMPLE_INPUT, contracts};

/// The size limit of an event with its metadata. The poster with 80 emoji in its title exceeds it.
const MAX_ENVELOPE_BYTES: u32 = 811;
/// The number of lines in `SAMPLE_INPUT`.
const SAMPLE_COMMANDS: usize = 12;

/// Parses and executes a line. An error is the message of its rejection.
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
    store.publish(&published, MAX_ENVELOPE_BYTES, TenantMode::Optional).await.unwrap();
    let business = Business::in_file(&file).await.unwrap();

    // The second pass repeats every line, which succeeds and changes nothing.
    for _ in 0..2 {
        for line in SAMPLE_INPUT.lines() {
            assert_eq!(execute(&business, line).await, Ok(()), "{line}");
        }
    }
    assert_eq!(business.committed().await.unwrap().len(), SAMPLE_COMMANDS);

    // For each line of the file below, part of its error message, or `None` if it is valid.
    let expected = [
        None, // reserves a work log
        Some("/title: value is longer than 80"),
        Some("payload: with its envelope at most 811 bytes"),
        Some("/status: "),         // an unknown status
        Some("not strict JSON: "), // a truncated line
        Some("twice"),             // a duplicate key
        Some("\"minutes\" is a required"),
        Some("/minutes: value is not of type"),
        Some("/minutes: value is greater than"),
        Some("/kind: one of"),
        Some("at the top: "), // an undeclared field
        Some("/workLogId: no work log that is open"),
        Some("/onDisplayUntil: "), // 30 February
        Some("/tags/1: "),         // a tag with capitals and a space
        Some("/eventId: another line has taken it"),
        Some("not strict JSON: "), // an empty line
        None,                      // completes the work log
        None,                      // publishes a poster
        Some("/edition: greater than"),
    ];

    let lines: Vec<_> = include_str!("../data/portfolio-with-refusals.ndjson").lines().collect();
    assert_eq!(lines.len(), expected.len());
    for (line, expected) in lines.iter().zip(expected) {
        let refusal = execute(&business, line).await.err();
        let fits = match (&refusal, expected) {
            (Some(message), Some(part)) => message.contains(part),
            (None, None) => true,
            _ => false,
        };
        assert!(fits, "{line}\n{refusal:?}\n{expected:?}");
    }

    // Only the file's three valid lines were committed.
    assert_eq!(business.committed().await.unwrap().len(), SAMPLE_COMMANDS + 3);
}
