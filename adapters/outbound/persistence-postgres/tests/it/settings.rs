//! A session's PostgreSQL settings must not change what the SQL functions store or return. This
//! covers appends, and *receipts*, with which a consumer records an event id to detect duplicates.

use crate::test_db::{Login, TestDatabase, run};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Row as _};
use std::path::Path;

/// Lists a `SET` statement for each other value of every boolean or enum setting that concerns
/// parsing, planning or output. Read-only modes are left out, because they rightly reject writes.
const LIST_ENUMERABLE_SETTINGS: &str = "
    SELECT format('SET %s = %L', name, choice)
      FROM pg_settings, unnest(coalesce(enumvals, '{on,off}')) AS choice
     WHERE context IN ('user', 'superuser') AND vartype IN ('bool', 'enum') AND choice <> setting
       AND (category ~ '^(Client Connection Defaults|Version and Platform|Query Tuning|Customized)'
            OR name = 'debug_parallel_query')
       AND name !~ '^transaction_|read_only$'";

/// The settings that have no list of values.
const FREE_FORM_SETTINGS: [&str; 11] = [
    "SET standard_conforming_strings = off; SET backslash_quote = off",
    "SET DateStyle = 'German, DMY'",
    "SET DateStyle = 'SQL, YMD'",
    "SET TimeZone = 'Pacific/Chatham'",
    "SET timezone_abbreviations = 'Australia'",
    "SET extra_float_digits = -15",
    "SET client_encoding = 'SJIS'",
    "SET search_path = ''",
    "SET search_path = public, pg_catalog",
    "SET plpgsql.extra_errors = 'all'",
    "SET lc_numeric = 'POSIX'; SET lc_time = 'POSIX'; SET lc_monetary = 'POSIX'",
];

/// Each way to append and to receive, in SQL that itself depends on no setting. The arguments have
/// what a setting could distort: backslashes, non-ASCII characters, times, decimals and the word
/// `NULL`. The last call is invalid, so that error texts are compared too.
const CALLS: &str = r#"
    SELECT countersign.append('shop.order.placed', $$a\"b$$ || chr(233), $${"a":"\n\u00e9"}$$, 1, event_id => 'plain',
                              occurred_at => '2020-01-02 03:04:05.678+01', tenant_id => 'acme', correlation_id => 'c1',
                              traceparent => '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01',
                              tracestate => 'a=1,' || chr(9) || 'b=2');
    SELECT countersign.append('shop.order.placed', 'b', '{"b": 1.50}'::jsonb, 1, event_id => 'jsonb',
                              occurred_at => '2020-01-02Z');
    SELECT countersign.append_many($$[{"contract": "shop.customer.tagged", "aggregate_id": "NULL", "payload": {},
        "sequence": 1, "event_id": "NULL", "occurred_at": "2020-01-02T03:04:05Z"}]$$)::text;
    SELECT countersign.try_append('shop.order.placed', 'c', '{}', '1', '0', '1', 'tried', '2020-01-02T03:04:05Z',
                                  NULL, NULL, NULL, NULL, NULL, NULL)::text;
    SELECT length(countersign.append('shop.order.placed', 'generated', '{}'))::text;
    SELECT countersign.schedule('2999-01-02T03:04:05Z'::text, 'shop.order.placed', 'd', '{}', event_id => 'later');
    SELECT countersign.receive('billing', $$e\1$$, 'content', written_at => '2020-01-02Z')::text;
    SELECT countersign.receive('billing', $$e\1$$, 'content')::text;
    SELECT countersign.try_receive('billing', 'e2', 'AAEC', 'acme', '2020-01-02T03:04:05Z', '60 days')::text;
    SELECT countersign.try_receive('billing', 'e2', 'AAED', 'acme', NULL, '60 days')::text;
    SELECT countersign.try_append('shop.order.placed', 'a' || chr(8203), '[]', '2', '0', '1', NULL, NULL,
                                  NULL, NULL, NULL, NULL, NULL, NULL)::text"#;

/// What the calls stored, apart from positions and the event whose id is a generated UUID.
const STORED: &str = "
    SELECT concat_ws(' ', envelope_bytes, envelope_sha256, partition_key_text, e.lane, w.bytes, traceparent, tracestate)
      FROM countersign.outbox_event e JOIN countersign.outbox_waiting w USING (position)
     WHERE event_id !~ '-' ORDER BY position;
    SELECT concat_ws(' ', event_id, due_at) FROM countersign.outbox_scheduled;
    SELECT concat_ws(' ', event_id, tenant_scope, content_sha256) FROM countersign.inbox_receipt ORDER BY 1";

/// The results of [`CALLS`] and [`STORED`]. The session is new, because a function is parsed once
/// in each.
async fn results(test_db: &TestDatabase, setting: &str) -> Vec<String> {
    let mut session = test_db.session(Login::Owner).await;
    let mut results = Vec::new();

    for sql in [setting, "BEGIN", CALLS, "RESET ALL", STORED, "ROLLBACK"] {
        let rows = session.fetch_all(AssertSqlSafe(sql)).await.expect(setting);
        results.extend(rows.iter().map(|row| row.get::<String, _>(0)));
    }

    session.close().await.expect("closed");
    results
}

#[test]
fn no_setting_changes_an_append_or_a_receipt() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute("LOAD 'plpgsql'").await.expect("its settings");
        let choices: Vec<String> = sqlx::query_scalar(LIST_ENUMERABLE_SETTINGS)
            .fetch_all(&mut owner)
            .await
            .expect("the settings");
        // Guards against a query that finds too few settings.
        assert!(choices.len() > 60, "{choices:?}");

        let usual = results(test_db, "RESET ALL").await;
        // The results of 11 calls, then 4 events, 1 scheduled event and 2 receipts.
        assert_eq!(usual.len(), 18, "{usual:#?}");
        for setting in choices.iter().map(String::as_str).chain(FREE_FORM_SETTINGS) {
            assert_eq!(results(test_db, setting).await, usual, "{setting}");
        }
    });
}

/// The first plain string with a backslash, which `standard_conforming_strings` would change.
fn plain_backslash(sql: &str) -> Option<&str> {
    let mut rest = sql;
    let mut is_escape_string = false;

    while let Some(start) = rest.find(['\'', '-']) {
        let (before, from) = rest.split_at(start);
        if from.starts_with("--") {
            rest = from.split_once('\n').map_or("", |(_, rest)| rest);
        } else if let Some(from) = from.strip_prefix('\'') {
            // A doubled quote and a string on the next line continue the previous string.
            is_escape_string =
                before.ends_with('E') || is_escape_string && before.trim().is_empty();
            let (text, after) = from.split_once('\'').expect("a closing quote");
            if !is_escape_string && text.contains('\\') {
                return Some(text);
            }
            rest = after;
        } else {
            rest = &from[1..];
        }
    }
    None
}

/// Checks every SQL file at or below `path`.
fn assert_no_plain_backslash(path: &Path) {
    let name = path.file_name().and_then(|name| name.to_str()).expect("a UTF-8 file name");
    // A numbered migration runs only with `standard_conforming_strings` on.
    let is_numbered_migration = name.starts_with(|first: char| first.is_ascii_digit());

    if path.is_dir() {
        for entry in path.read_dir().expect("a readable directory") {
            assert_no_plain_backslash(&entry.expect("a directory entry").path());
        }
    } else if name.ends_with(".sql") && !is_numbered_migration {
        let sql = std::fs::read_to_string(path).expect("a readable file");
        assert_eq!(plain_backslash(&sql), None, "{name}: write it as E'...'");
    }
}

#[test]
fn every_backslash_is_in_an_escape_string() {
    // The scanner skips a comment, an escape string with its continuation, and a minus sign.
    assert_eq!(plain_backslash("-- it's\nSELECT E'\\\\'\n'\\\\', 1 - 1, 'a\\b'"), Some("a\\b"));

    for folder in ["migrations", "packaged", "src"] {
        assert_no_plain_backslash(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    }
}
