//! Which `default_transaction_read_only` settings are reported as an obstacle to appends.

use crate::test_db::{Login, run};
use application_core::health::AppendObstacle;
use application_core::jobs::ports::MaintenanceStore as _;
use sqlx::{AssertSqlSafe, Executor as _};

const APPEND: &str = "SELECT countersign.append('shop.order.placed', 'a', '{}')";

#[test]
fn reports_read_only_exactly_when_a_new_session_cannot_append() {
    run(async |test_db| {
        let mut owner = test_db.session(Login::Owner).await;
        let options = test_db.options(Login::Owner);
        let name = options.get_database().expect("a name");
        let database = format!("DATABASE {name}");
        let [writer, reader] = ["business", "reader"]
            .map(|role| format!("ROLE countersign_test_{role} IN {database}"));

        let mut business = test_db.session(Login::Business).await;
        business.execute(APPEND).await.expect("appended");
        let older_store = test_db.store(Login::Relay);
        assert_eq!(older_store.append_obstacles().await.expect("read"), []);

        let mut stores = vec![older_store];
        // The changes accumulate.
        for (target, value, is_read_only) in [
            // This user does not append.
            (&reader, "on", false),
            (&database, "true", true),
            // The writer's own setting overrides the database's, until it is removed.
            (&writer, "off", false),
            (&writer, "DEFAULT", true),
            (&database, "DEFAULT", false),
            (&writer, "1", true),
        ] {
            let alter = format!("ALTER {target} SET default_transaction_read_only = {value}");
            owner.execute(AssertSqlSafe(alter.clone())).await.expect("set");
            let appended = test_db.session(Login::Business).await.execute(APPEND).await;
            assert_eq!(appended.is_err(), is_read_only, "{alter}");

            let user = "countersign_test_business".to_owned();
            let expected = Vec::from_iter(is_read_only.then_some(AppendObstacle::ReadOnly(user)));
            // Each store's session keeps the settings of the time when it connected.
            stores.push(test_db.store(Login::Relay));
            for store in &stores {
                assert_eq!(store.append_obstacles().await.expect("read"), expected, "{alter}");
            }
        }
    });
}
