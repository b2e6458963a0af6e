//! A consumer remembers each record that it has sent to the dead-letter topic as a *decision*, so
//! that it does not process the record again if Kafka redelivers it. The decision must be kept
//! until Kafka's committed offset has passed it, and be forgotten whenever its offset may mean
//! another record. The tests change the state with the statements that earlier releases run.

use crate::test_db::{Login, run};
use application_core::inbox::ports::{DeadLetter, Handler, Inbox as _, Record};
use conformance::suite::inbox::{consumer, event};
use domain_core::inbox::{Trouble, TroubleClass};
use sqlx::{AssertSqlSafe, Executor as _};
use std::sync::Arc;

/// Starts consumer `a` afresh on partition 0 of topic `t`, in group `g`.
const SUBSCRIBE: &str = "
    SET search_path = countersign;
    DELETE FROM inbox_subscription;
    INSERT INTO inbox_subscription (consumer_id, topic, group_id, topic_id) VALUES ('a', 't', 'g', 'id');
    SELECT resume_partition('a', 't', 'g', 0, NULL, NULL)";

/// The offset of the dead-lettered record.
const OFFSET: i64 = 5;

/// Saves a checkpoint (the database's next offset) of 9, which is past the record, and then resumes
/// with `commit` as Kafka's committed offset. `origin` is `CHECKPOINT` if the consumer itself made
/// that commit, and `OTHER_CLIENT` if another tool did.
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
        let record = Record { topic: "t".into(), partition: 0, ..event("e", "k", OFFSET).record };
        let failure = Trouble::new(TroubleClass::HandlerFailed, "rejected");
        let letter = DeadLetter { topic: "dead".to_owned(), failure, status: None };

        for (change, statement, remains) in [
            ("a commit past it", resume(OFFSET + 1, "CHECKPOINT"), false),
            ("a rewind with Kafka's tools", resume(0, "OTHER_CLIENT"), false),
            ("a truncation", "UPDATE inbox_partition SET truncated = true".to_owned(), false),
            ("a recreated topic", "DELETE FROM inbox_partition".to_owned(), false),
            ("a retirement", "SELECT retire_subscription('a', NULL)".to_owned(), false),
            // Kafka's commit, 99, is far ahead of the restored database, which rewinds the
            // consumer.
            (
                "a restore",
                "SELECT resume_partition('a', 't', 'g', 0, 99, 'CHECKPOINT')".to_owned(),
                true,
            ),
            ("a commit behind the checkpoint", resume(OFFSET, "CHECKPOINT"), true),
        ] {
            owner.execute(SUBSCRIBE).await.unwrap();
            inbox.dead_lettered(&record, &letter).await.unwrap();
            owner.execute(AssertSqlSafe(statement)).await.unwrap();

            let rows = owner.fetch_all("SELECT FROM inbox_decision").await.unwrap();
            let is_decided = inbox.decisions("t", 0).await.unwrap().contains(&record);
            assert_eq!((rows.len() == 1, is_decided), (remains, remains), "{change}");
        }

        // The last case left the decision in place. A log can be truncated unnoticed, and then has
        // another record at the offset, so only an identical record may match.
        let decisions = inbox.decisions("t", 0).await.unwrap();
        let mut other_id = record.clone();
        other_id.headers.id = Some("other".to_owned());
        for other in [
            Record { value: b"other".to_vec(), ..record.clone() },
            Record { key: None, ..record.clone() },
            Record { offset: OFFSET + 1, ..record.clone() },
            other_id,
        ] {
            assert!(!decisions.contains(&other), "{other:?}");
        }
    });
}
