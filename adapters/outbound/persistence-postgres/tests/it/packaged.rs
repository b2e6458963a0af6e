//! The script that the Python and Java packages assemble runs the same statements as `migrate`.

use crate::test_db::{Login, run};
use outbound_persistence_postgres::migration_script;
use sqlx::{AssertSqlSafe, Executor as _};

#[test]
fn the_template_edits_each_migration_as_the_binary_does() {
    let template = include_str!("../../packaged/template.sql");
    let edits = &template[template.find("IF strpos(step.sql").unwrap()
        ..template.find("EXECUTE regexp_replace(step.sql").unwrap()];
    let function = format!(
        "CREATE FUNCTION pg_temp.edit(version bigint, sql text) RETURNS text LANGUAGE plpgsql AS $edit$
         DECLARE step record;
         BEGIN SELECT version, sql INTO step; {edits} RETURN step.sql; END $edit$"
    );

    run(async |test_db| {
        let (mut owner, script, mut edited) =
            (test_db.session(Login::Owner).await, migration_script(), 0);
        owner.execute(AssertSqlSafe(function)).await.unwrap();

        for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations")).unwrap() {
            let file = file.unwrap();
            let Ok(version) = file.file_name().to_str().unwrap()[..4].parse::<i64>() else {
                continue;
            };
            let sql = std::fs::read_to_string(file.path()).unwrap();
            let edit = sqlx::query_scalar("SELECT pg_temp.edit($1, $2)").bind(version).bind(&sql);
            let statements: String = edit.fetch_one(&mut owner).await.unwrap();
            assert!(script.contains(statements.trim()), "migration {version}");
            edited += usize::from(statements != sql);
        }
        assert!(edited >= 3, "{edited}");
    });
}
