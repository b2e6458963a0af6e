//! Tests which Kafka consumer group a subscription gets if it configures none.
//!
//! The default group is named `DATABASE.SUBSCRIPTION` at the first run, and is then stored. It must
//! survive a change of the database's name, but a copy of the database under another name must not
//! join the original's group. A copy is recognized by its different object ids. In these tests,
//! the subscription is `a`, and its topic is `t`.

use crate::test_db::{Login, run};
use application_core::inbox::ports::{DefaultGroup, GroupEntry, GroupStore as _};
use outbound_persistence_postgres::PostgresStore;
use sqlx::{AssertSqlSafe, Executor as _};
use testkit::postgres;

/// The statements with which a member of any release joins a group and attaches to topic `t`. The
/// arguments of `check_group` are the group, the cluster, the ranks and hosts of the current
/// members, the caller's own rank, and whether it wants to join. A rank gives a database its
/// precedence in a group.
fn join(group: &str) -> String {
    format!(
        "SET search_path = countersign;
         SELECT check_group('{group}', 'cluster', '{{}}', '{{}}', NULL, true);
         INSERT INTO inbox_subscription (consumer_id, topic, group_id) VALUES ('a', 't', '{group}')
             ON CONFLICT (consumer_id, topic) DO UPDATE SET group_id = excluded.group_id;"
    )
}

/// Subscription `a` of a process that reads `topic`, and whose URL names `database`.
fn subscription(database: &str, topic: &str) -> DefaultGroup {
    DefaultGroup {
        consumer: "a".to_owned(),
        topic: topic.to_owned(),
        database: database.to_owned(),
        ending: ".a".to_owned(),
    }
}

/// The subscription first ran in `old.a`, and last ran with the name `shop` in its URL.
#[test]
fn only_a_copy_under_another_name_leaves_the_stored_group() {
    // A restart changes only the server's run. A restore also changes the object ids, here `1/2`.
    const RESTART: &str = "UPDATE inbox_group SET instance = 'before', rank = NULL";
    const RESTORE: &str = "UPDATE inbox_group SET instance = '0/1/2', joined_objects = '1/2'";

    run(async |test_db| {
        let store = test_db.store(Login::Consumer);
        let mut owner = test_db.session(Login::Owner).await;
        // Neither listing a group's members nor claiming precedence in it counts as joining it.
        let inspected = format!(
            "{RESTORE}; SELECT check_group('old.a', 'cluster', '{{}}', '{{}}', NULL, false)"
        );
        let claimed = format!(
            "{RESTORE}; SELECT claim_groups(), check_group('old.a', 'cluster', NULL, NULL, NULL, false)"
        );

        struct Case<'a> {
            situation: &'static str,
            statements: &'a str,
            database: &'static str,
            topic: &'static str,
            expected: &'static str,
        }

        for Case { situation, statements, database, topic, expected } in [
            Case {
                situation: "a rename",
                statements: "",
                database: "new",
                topic: "t",
                expected: "old.a",
            },
            Case {
                situation: "a rename and a restart",
                statements: RESTART,
                database: "new",
                topic: "t",
                expected: "old.a",
            },
            Case {
                situation: "a rename and another topic",
                statements: "",
                database: "new",
                topic: "u",
                expected: "old.a",
            },
            Case {
                situation: "a restore under the same name",
                statements: RESTORE,
                database: "shop",
                topic: "t",
                expected: "old.a",
            },
            Case {
                situation: "a restore under another name",
                statements: RESTORE,
                database: "new",
                topic: "t",
                expected: "new.a",
            },
            Case {
                situation: "a copy that has inspected the group",
                statements: &inspected,
                database: "new",
                topic: "t",
                expected: "new.a",
            },
            Case {
                situation: "a copy that has claimed the group",
                statements: &claimed,
                database: "new",
                topic: "t",
                expected: "new.a",
            },
            Case {
                situation: "a removed prefix",
                statements: "INSERT INTO inbox_group_prefix VALUES ('a', 'old')",
                database: "new",
                topic: "t",
                expected: "new.a",
            },
            Case {
                situation: "a removed explicit group",
                statements: &join("mine"),
                database: "new",
                topic: "t",
                expected: "new.a",
            },
            Case {
                situation: "another topic's explicit group",
                statements: &join("team.a"),
                database: "new",
                topic: "u",
                expected: "new.a",
            },
            Case {
                situation: "a move by an earlier release",
                statements: &join("other.a"),
                database: "new",
                topic: "t",
                expected: "other.a",
            },
            Case {
                situation: "a retirement",
                statements: "SELECT retire_subscription('a', NULL)",
                database: "new",
                topic: "t",
                expected: "new.a",
            },
        ] {
            let reset = "TRUNCATE countersign.inbox_group, countersign.inbox_group_prefix";
            owner.execute(AssertSqlSafe(format!("{reset}; {}", join("old.a")))).await.unwrap();
            let entry = store.enter_default_group(&subscription("shop", "t"), "old.a").await;
            assert_eq!(entry.unwrap(), GroupEntry::Entered);

            owner.execute(AssertSqlSafe(statements)).await.unwrap();

            let group = store.default_group(&subscription(database, topic)).await.unwrap();
            assert_eq!(group, expected, "{situation}");
        }
    });
}

/// Detaching makes a copy independent by giving it a new store id, which ends its group names. Two
/// processes reach the copy under different names, and the first one's name decides.
#[test]
fn a_detached_database_takes_one_group_of_its_own_name() {
    run(async |test_db| {
        let store = test_db.store(Login::Consumer);
        let mut owner = test_db.session(Login::Owner).await;
        owner.execute(AssertSqlSafe(join("shop.a") + "SELECT detach_outbox()")).await.unwrap();
        let id = test_db.store(Login::Owner).store_id().await.unwrap();

        let mut entries = Vec::new();
        for database in ["staging", "pooled"] {
            let group = format!("{database}.a.{id}");
            let rank = format!("SELECT check_group('{group}', 'cluster', NULL, NULL, NULL, true)");
            owner.execute(AssertSqlSafe(rank)).await.unwrap();
            let entry = store.enter_default_group(&subscription(database, "t"), &group).await;
            entries.push(entry.unwrap());
        }

        assert_eq!(entries, [GroupEntry::Entered, GroupEntry::Outdated]);
        let group = store.default_group(&subscription("pooled", "t")).await.unwrap();
        assert_eq!(group, format!("staging.a.{id}"));
    });
}

/// Release 0.1.8 did not record which database had joined a group.
/// After the upgrade, the original must keep its group and a template copy must get a new one.
#[tokio::test]
async fn the_migration_tells_a_database_of_0_1_8_from_its_copy() {
    let server = postgres::server();
    let [original, copy] = ["original", "copy"].map(testkit::unique_name);
    postgres::create_empty(&original).await;
    for statements in [testkit::releases::dump("fc547777"), join("shop.a")] {
        postgres::execute(&postgres::url(&server, &original), &statements).await;
    }
    postgres::create(&server, &copy, &original).await;

    for (database, expected) in [(original, "shop.a"), (copy, "new.a")] {
        let store = PostgresStore::new(postgres::url(&server, &database).parse().unwrap(), 1);
        store.migrate().await.unwrap();

        assert_eq!(store.default_group(&subscription("new", "t")).await.unwrap(), expected);
        postgres::drop_database(&database).await;
    }
}
