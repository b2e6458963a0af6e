//! `append` on payloads that are too large or too deeply nested.

use crate::test_db::{Login, run};
use sqlx::PgConnection;
use sqlx::postgres::PgDatabaseError;

/// Appends a payload. Returns the error's list of invalid arguments, or `None` if the event was
/// stored.
async fn findings(session: &mut PgConnection, contract: &str, payload: &str) -> Option<String> {
    let append = sqlx::query("SELECT countersign.append($1, 'a', $2::text)");
    let error = append.bind(contract).bind(payload).execute(session).await.err()?;
    let error = error.into_database_error().expect("a response");
    let error = error.downcast::<PgDatabaseError>();
    assert_eq!(error.code(), "CS001", "{error}");
    error.detail().map(str::to_owned)
}

/// An object with this many nested arrays, which has `2 * levels + 6` bytes.
fn nested(levels: usize) -> String {
    format!("{{\"a\":{}{}}}", "[".repeat(levels), "]".repeat(levels))
}

#[test]
fn checks_the_size_before_parsing_and_reports_deep_nesting() {
    run(async |test_db| {
        let mut business = test_db.session(Login::Business).await;
        let mut append =
            async |contract, payload: String| findings(&mut business, contract, &payload).await;
        let placed = "shop.order.placed";

        // 4,096 bytes is the largest payload that is parsed directly.
        // The next is parsed in a PL/pgSQL exception block.
        for levels in [2_045, 2_046] {
            assert_eq!(append(placed, nested(levels)).await, None);
        }

        for (contract, payload, expected) in [
            (
                placed,
                nested(100_000),
                "payload: is nested too deeply; use at most 64 levels of objects and arrays",
            ),
            // Parsing either of these would add the finding above.
            (
                placed,
                nested(600_000),
                "payload: must be at most 1000000 bytes for this destination",
            ),
            ("no.such.contract", nested(600_000), "contract: not published in this database"),
        ] {
            assert_eq!(append(contract, payload).await.as_deref(), Some(expected));
        }

        // Malformed JSON within the size that is parsed directly, and a duplicate key beyond it.
        for malformed in ["[".repeat(4_096), format!("{{\"a\":1,{}\"a\":2}}", " ".repeat(5_000))] {
            let found = append(placed, malformed).await.expect("rejected");
            assert!(found.starts_with("payload: must be a well-formed JSON object"), "{found}");
        }
    });
}
