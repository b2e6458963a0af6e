//! The script that the Python and Java packages assemble runs the same statements as `migrate`.

use crate::test_db::{Login, run};
use outbound_persistence_postgres::migration_script;
use sqlx::{AssertSqlSafe, Executor as _};

/// Both edit some released migrations before they run them. This test cuts the editing code out of
/// the packages' template, applies it to each migration, and looks for the result in the binary's
/// script.
#[test]
fn the_template_edits_each_migration_as_the_binary_does() {
    let template = include_str!("../../packaged/template.sql");
    let edits_start = template.find("IF strpos(step.sql").unwrap();
    let edits_end = template.find("EXECUTE regexp_replace(step.sql").unwrap();
    let edits = &template[edits_start..edits_end];
    let function = format!(
        "CREATE FUNCTION pg_temp.edit(version bigint, sql text) RETURNS text LANGUAGE plpgsql AS $edit$
         DECLARE step record;
         BEGIN SELECT version, sql INTO step; {edits} RETURN step.sql; END $edit$"
    );

    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let script = migration_script();
        let mut edited = 0;
        owner.execute(AssertSqlSafe(function)).await.unwrap();

        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations")).unwrap() {
            let file = file.unwrap();
            // A versioned migration's name starts with four digits. The others are not edited.
            let Ok(version) = file.file_name().to_str().unwrap()[..4].parse::<i64>() else {
                continue;
            };
            let sql = std::fs::read_to_string(file.path()).unwrap();
            let edit = sqlx::query_scalar("SELECT pg_temp.edit($1, $2)").bind(version).bind(&sql);
            let statements: String = edit.fetch_one(&mut owner).await.unwrap();
            assert!(script.contains(statements.trim()), "migration {version}");
            if statements != sql {
                edited += 1;
            }
        }
        // At least migrations 1, 2 and 21 need edits, so the extracted code did run.
        assert!(edited >= 3, "{edited}");
    });
}
