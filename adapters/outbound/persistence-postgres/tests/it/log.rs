//! A *log* is a table that takes the place of a topic, in which each delivered event gets an
//! offset. A reader of a log never passes an offset that an open transaction may still commit.

use crate::test_db::{Login, run};
use sqlx::{Executor as _, PgConnection};

/// Adds an event to its destination's log, as the relay does when it records a batch as delivered.
async fn log(session: &mut PgConnection, event: &str) {
    let log = "SELECT countersign.log_batch(convert_to(event_id, 'UTF8'), lane, countersign.number_list(position)) \
                 FROM countersign.outbox_event WHERE event_id = $1";
    sqlx::query(log).bind(event).fetch_one(session).await.expect("logged");
}

/// The offsets and event ids of up to 10 entries, read from offset 0 with a generous size limit.
async fn entries(session: &mut PgConnection) -> Vec<(i64, String)> {
    let read =
        "SELECT record_offset, event_id FROM countersign.read_log('shop-events', 0, 10, 1000000)";
    sqlx::query_as(read).fetch_all(session).await.expect("entries")
}

#[test]
fn offsets_follow_commit_order_without_gaps() {
    run(async |test_db| {
        let mut reader = test_db.session(Login::Owner).await;
        let mut first = test_db.session(Login::Owner).await;
        let mut second = test_db.session(Login::Owner).await;
        let append = "SELECT countersign.append('shop.order.placed', id, '{}', event_id => id) \
                        FROM unnest('{a,b,c,d}'::text[]) AS id";
        reader.execute(append).await.expect("appended");

        // The later writer must wait for the earlier one, and the reader sees neither meanwhile.
        // After a rollback, the later one takes the offset that the earlier one had.
        for (earlier, later, end) in [("a", "b", "ROLLBACK"), ("d", "c", "COMMIT")] {
            let before = entries(&mut reader).await;
            first.execute("BEGIN").await.expect("begun");
            log(&mut first, earlier).await;

            let finish = async {
                test_db.await_lock_wait().await;
                assert_eq!(entries(&mut reader).await, before);
                first.execute(end).await.expect("ended");
            };
            tokio::join!(log(&mut second, later), finish);
        }

        let expected = [(0, "b"), (1, "d"), (2, "c")].map(|(offset, id)| (offset, id.to_owned()));
        assert_eq!(entries(&mut reader).await, expected);
    });
}
