//! A dead letter is remembered until Kafka's committed offset has passed it, and is forgotten
//! whenever its offset may mean another record. The statements are those that earlier releases run.

use crate::test_db::{Login, run};
use application_core::inbox::ports::{Handler, Inbox as _, Record};
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::{Trouble, TroubleClass};
use sqlx::{AssertSqlSafe, Executor as _};
use std::sync::Arc;

const SUBSCRIBE: &str = "
    SET search_path = countersign;
    DELETE FROM inbox_subscription;
    INSERT INTO inbox_subscription (consumer_id, topic, group_id, topic_id) VALUES ('a', 't', 'g', 'id');
    SELECT resume_partition('a', 't', 'g', 0, NULL, NULL)";

/// Saves checkpoint 9, and then resumes at a commit.
fn resume(commit: i64, origin: &str) -> String {
    format!(
        "UPDATE inbox_partition SET next_offset = 9;
         SELECT resume_partition('a', 't', 'g', 0, {commit}, '{origin}')"
    )
}

#[test]
fn remembers_a_dead_letter_only_while_its_offset_can_be_fetched_again() {
    run(async |test_db| {
        let handler: Handler<_> = Arc::new(|tx, _| Box::pin(async { Ok(tx) }));
        let inbox = test_db.store(Login::Consumer).inbox(consumer("a"), handler, 1, 100);
        let mut owner = test_db.session(Login::Owner).await;
        let record = Record { topic: "t".into(), partition: 0, ..event("e", "k", 5).record };
        let failure = Trouble::new(TroubleClass::HandlerFailed, "rejected");

        for (change, statement, remains) in [
            ("a commit past it", resume(6, "CHECKPOINT"), false),
            ("a rewind with Kafka's tools", resume(0, "OTHER_CLIENT"), false),
            ("a truncation", "UPDATE inbox_partition SET truncated = true".to_owned(), false),
            ("a recreated topic", "DELETE FROM inbox_partition".to_owned(), false),
            ("a retirement", "SELECT retire_subscription('a', NULL)".to_owned(), false),
            (
                "a restore",
                "SELECT resume_partition('a', 't', 'g', 0, 99, 'CHECKPOINT')".to_owned(),
                true,
            ),
            ("a commit behind the checkpoint", resume(5, "CHECKPOINT"), true),
        ] {
            owner.execute(SUBSCRIBE).await.unwrap();
            inbox.dead_lettered(&record, &failure).await.unwrap();
            owner.execute(AssertSqlSafe(statement)).await.unwrap();

            let rows = owner.fetch_all("SELECT FROM inbox_decision").await.unwrap();
            let is_decided = inbox.decisions("t", 0).await.unwrap().contains(&record);
            assert_eq!((rows.len() == 1, is_decided), (remains, remains), "{change}");
        }

        // A log can be truncated unnoticed, and then has another record at the offset.
        let decisions = inbox.decisions("t", 0).await.unwrap();
        let mut other_id = record.clone();
        other_id.headers.id = Some("other".to_owned());
        for other in [
            Record { value: b"other".to_vec(), ..record.clone() },
            Record { key: None, ..record.clone() },
            Record { offset: 6, ..record.clone() },
            other_id,
        ] {
            assert!(!decisions.contains(&other), "{other:?}");
        }
    });
}
