//! The migrations as one SQL statement, for other migration tools to run.
//!
//! Invariant: the statement writes the same history as `migrate`, so that either can follow the
//! other. It applies only what is missing, and restores the caller's settings, because the tool
//! continues in the same transaction.

use super::roles;
use super::source::{CATALOG_DIGEST, LATEST_VERSION, REPEATABLE, VERSIONED, repeatable_digest};

/// The number of this release's latest migration.
pub const SCHEMA_VERSION: i64 = LATEST_VERSION;

/// A `DO` statement that brings an empty database, or the schema of any earlier release, up to
/// date.
pub fn migration_script() -> String {
    let mut steps = format!("{}\n{}", prelude(), execute(super::OLD_RELAYS));

    // A versioned migration without a history row is applied, unless its *marker*, a table or
    // function that it creates, exists. It is then only recorded, as after a schema-only restore.
    for (migration, version) in VERSIONED.iter().zip(1..) {
        let name = migration.name;
        let description = migration.description();
        let marker = migration.marker().unwrap_or_default();
        let checksum = migration.checksum();
        let apply = roles::execute(&migration.statements());

        steps += &format!(
            "
IF NOT EXISTS (SELECT FROM countersign.migration WHERE version = {version}) THEN
    IF NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = 'countersign'::regnamespace AND relname = '{marker}'
         UNION ALL SELECT FROM pg_proc WHERE pronamespace = 'countersign'::regnamespace AND proname = '{marker}') THEN
{apply}
    END IF;
    INSERT INTO countersign.migration (version, description, success, checksum, execution_time)
    VALUES ({version}, '{description}', true, decode('{checksum}', 'hex'), 0);
ELSIF (SELECT encode(checksum, 'hex') FROM countersign.migration WHERE version = {version}) <> '{checksum}' THEN
    RAISE EXCEPTION 'migration {name} was applied with different content; use the build that created this schema';
END IF;
"
        );
    }

    // The repeatable migrations have the current functions and privileges. `installation` stores
    // the digests of their source and of the resulting catalog, so that later changes can be
    // detected.
    let definitions = roles::execute(REPEATABLE);
    let seed = execute(include_str!("seed.sql"));
    let digest = repeatable_digest();
    let citus_guard = execute(&super::citus::script());

    statement(&format!(
        "{steps}
-- A later release keeps its own functions and privileges.
IF NOT EXISTS (SELECT FROM countersign.migration WHERE version > {LATEST_VERSION}) THEN
{citus_guard}
{definitions}
    INSERT INTO countersign.installation (source_digest, catalog_digest) VALUES ('{digest}', (
{CATALOG_DIGEST}
    )) ON CONFLICT (only_row) DO UPDATE SET source_digest = excluded.source_digest, catalog_digest = excluded.catalog_digest;
END IF;
{seed}"
    ))
}

/// `begin.sql` as a PL/pgSQL statement, from its first `SET LOCAL`: the caller has begun the
/// transaction.
pub(super) fn prelude() -> String {
    let lines: Vec<_> = include_str!("begin.sql")
        .lines()
        .skip_while(|line| !line.starts_with("SET LOCAL"))
        .collect();
    execute(&lines.join("\n"))
}

/// A `DO` statement that checks the server, runs the PL/pgSQL `body` and restores the caller's
/// settings. It rejects a schema with *layout 1*, the tables of the first prototype.
pub(super) fn statement(body: &str) -> String {
    format!(
        "DO $countersign$
DECLARE
    caller_settings jsonb := (
        SELECT jsonb_object_agg(setting, current_setting(setting, true))
          FROM unnest(ARRAY['role', 'search_path', 'client_min_messages', 'lock_timeout', 'statement_timeout',
                            'idle_in_transaction_session_timeout', 'transaction_timeout', 'citus.enable_ddl_propagation',
                            'standard_conforming_strings']) AS setting);
BEGIN
IF current_setting('server_version_num')::integer < 160000 OR current_setting('server_encoding') <> 'UTF8' THEN
    RAISE EXCEPTION 'Countersign needs PostgreSQL 16 or later and a database with ENCODING UTF8';
END IF;
IF to_regclass('countersign.outbox_delivery_attempt_observation') IS NOT NULL THEN
    RAISE EXCEPTION 'schema countersign holds a layout 1 outbox; run `countersign migrate` for the next step';
END IF;
{body}
PERFORM set_config(key, value, true) FROM jsonb_each_text(caller_settings) WHERE value IS NOT NULL;
END $countersign$"
    )
}

/// A PL/pgSQL statement that runs `sql`.
fn execute(sql: &str) -> String {
    format!("EXECUTE $countersign_step$\n{sql}\n$countersign_step$;")
}

#[cfg(test)]
mod tests {
    #[test]
    fn has_no_flyway_placeholder() {
        assert!(!super::migration_script().contains("${"));
    }
}
