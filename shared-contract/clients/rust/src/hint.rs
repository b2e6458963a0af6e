//! The remedies for common mistakes. `golden/hints.json` has the texts that all the libraries
//! share.

use shared_contract::findings::Findings;

/// The remedy for a rejected event. It is the rejection's source, so that a report shows it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Hint(pub(crate) &'static str);

/// Part of a finding (one line of a rejection), and its remedy. [`Findings`] has no room for the
/// hint that the database sends, so the first two repeat those.
static REMEDIES: [(&str, Hint); 6] = [
    (
        ": not published in this database",
        Hint(
            "Check the name and version with `countersign contracts list`, \
             and run `countersign contracts publish`.",
        ),
    ),
    (
        "schema_sha256: does not match",
        Hint(
            "The schema's file differs from the published one. Revert it, put the change in a new \
             version, and run `countersign contracts publish`.",
        ),
    ),
    (
        "the payload must be a JSON object",
        Hint("pass an object, and do not encode it as JSON twice"),
    ),
    (
        ": unexpected property",
        Hint("remove each undeclared field, or append with a version that declares it"),
    ),
    (
        ": value is not of type",
        Hint(
            "convert the value to the schema's type, \
             or change that type in a new version of the contract",
        ),
    ),
    (
        ": value is not a \"date-time\"",
        Hint("give the time a zone, and write it like 2026-01-31T09:30:00Z"),
    ),
];

/// The remedy for any other finding about a field, which starts with the field's JSON pointer.
static OTHER_RULE: Hint =
    Hint("add or correct the field, or change the rule in a new version of the contract");

/// The first remedy that applies to one of the findings.
pub(crate) fn of_findings(findings: &Findings) -> Option<&'static Hint> {
    let applies = |part: &str| findings.0.iter().any(|finding| finding.contains(part));
    let specific = REMEDIES.iter().find(|(part, _)| applies(part)).map(|(_, hint)| hint);

    let names_field = findings.0.iter().any(|finding| finding.starts_with('/'));
    specific.or(names_field.then_some(&OTHER_RULE))
}

/// Explains why a statement could not call its function.
pub(crate) fn of_setup(error: &sqlx::Error) -> Option<&'static str> {
    match &*error.as_database_error()?.code()? {
        // invalid_schema_name
        "3F000" => Some(
            "this database has no Countersign schema; check the database's name, \
             and run `countersign migrate`",
        ),
        // undefined_function
        "42883" => Some(
            "the Countersign schema is incomplete or older than this library; \
             run `countersign migrate`. If your own migration tool installs the schema, \
             add a new migration file from `countersign migrate --sql`",
        ),
        // insufficient_privilege
        "42501" => Some(
            "the database user lacks the role countersign_business; \
             run `GRANT countersign_business TO your_user` as an administrator",
        ),
        _ => None,
    }
}

/// [`of_setup`] as the end of a message, or nothing.
pub(crate) fn setup_suffix(error: &sqlx::Error) -> String {
    of_setup(error).map(|hint| format!(": {hint}")).unwrap_or_default()
}
