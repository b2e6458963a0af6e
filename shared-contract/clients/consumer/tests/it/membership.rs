//! Members that come and go.

use crate::log;
use crate::scene::{LIMIT, Running, Scene, eventually};
use std::time::Duration;

/// Three members that join and leave while events come: nothing is lost, repeated or out of order.
async fn members_come_and_go(eager: bool) {
    let scene = Scene::new().await;
    let mut configuration = scene.configuration();
    configuration.eager = eager;
    configuration.window_records = 20;
    let mut members: Vec<Running> = vec![scene.consume(configuration.clone())];
    let mut sequence = 0;
    let mut write = |rounds| {
        for _ in 0..rounds {
            sequence += 1;
            for aggregate in 0..20 {
                scene.order(&format!("a{aggregate}"), sequence);
            }
        }
        i64::from(sequence) * 20
    };
    for round in 0..6 {
        let written = write(20);
        if round % 2 == 0 {
            members.push(scene.consume(configuration.clone()));
        } else {
            members.remove(0).stop().await;
        }
        eventually("some effects", async || {
            (scene.count().await >= written / 2).then_some(())
        })
        .await;
    }
    let written = write(1);
    scene.flush();
    scene.applied(written).await;
    scene.caught_up().await;
    for member in members {
        member.stop().await;
    }
    scene.assert_order().await;
    assert!(scene.holds().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cooperative_rebalance_loses_and_reorders_nothing() {
    members_come_and_go(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_eager_rebalance_loses_and_reorders_nothing() {
    members_come_and_go(true).await;
}

/// A member that leaves in good order gives its partitions away at once, not after its session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_are_shared_and_given_back() {
    let scene = Scene::new().await;
    let first = scene.consume(scene.configuration());
    first.owns(4).await;
    let second = scene.consume(scene.configuration());
    second.owns(2).await;
    first.owns(2).await;
    first.stop().await;
    let admin = scene.admin();
    let groups = admin.inner().fetch_group_list(Some(&scene.topic), LIMIT);
    let members = groups.unwrap().groups()[0].members().len();
    assert_eq!(members, 1, "the stopped member has left the group");
    second.owns(4).await;
    second.stop().await;
}

/// What the store refuses is nobody's to skip: the consumer ends, and no offset has passed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_has_to_be_repaired_ends_the_consumer() {
    let scene = Scene::new().await;
    scene.order("a", 1);
    scene.flush();
    sqlx::query("ALTER TABLE countersign.inbox_consumption RENAME TO lost")
        .execute(&scene.pool)
        .await
        .unwrap();
    let error = scene.consume(scene.configuration()).ended().await;
    assert!(error.to_string().contains("repaired"), "{error:?}");
    assert!(scene.lag().await.values().all(|(next, _)| *next == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stops_without_committing_when_a_hold_cannot_be_stored() {
    let scene = Scene::new().await;
    scene.mark_bad("a-1").await;
    scene.order("a", 1);
    scene.flush();
    sqlx::query("ALTER TABLE countersign.inbox_hold ADD CONSTRAINT unwritable CHECK (false)")
        .execute(&scene.pool)
        .await
        .unwrap();
    let ended = tokio::time::timeout(LIMIT, scene.consume(scene.configuration()).ended());
    let error = ended.await.expect("the consumer stops");
    assert!(format!("{error:?}").contains("unwritable"), "{error:?}");
    assert!(scene.lag().await.values().all(|(next, _)| *next == 0));
}

/// Leaving a group takes its client a while, and none of the runtime's threads stands still for that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_is_closed_by_its_own_thread() {
    log::capture();
    let scene = Scene::new().await;
    // Other tests are in the log too, and none has so many partitions.
    let mut configuration = scene.configuration();
    configuration.topic = format!("{}.seven", scene.topic);
    scene.create_topic(&configuration.topic, 7).await;
    let consumer = scene.consume(configuration);
    consumer.owns(7).await;
    consumer.stop().await;
    let said = log::said();
    let mut revoked = said.lines().filter(|line| {
        line.contains("partitions revoked") && line.contains("[0, 1, 2, 3, 4, 5, 6]")
    });
    let by = revoked.next().expect("they were given back");
    assert!(by.contains("kafka-consumer"), "{by}");
}

/// A consumer that forgets old events, however many, hears that it is to stop.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forgetting_holds_up_no_stop() {
    let scene = Scene::new().await;
    let mut slow = scene.pool.begin().await.unwrap();
    let lock = "LOCK TABLE countersign.inbox_consumption IN EXCLUSIVE MODE";
    sqlx::query(lock).execute(&mut *slow).await.unwrap();
    let consumer = scene.consume(scene.configuration());
    eventually("somebody forgets", async || {
        let waits = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                        AND wait_event_type = 'Lock' AND query LIKE '%DELETE \
                        FROM countersign.inbox_consumption%'";
        let waits: i64 = sqlx::query_scalar(waits)
            .fetch_one(&scene.pool)
            .await
            .unwrap();
        (waits > 0).then_some(())
    })
    .await;
    // Joining its group is another matter.
    consumer.owns(4).await;
    // The statement itself would wait for nine.
    let stopped = tokio::time::timeout(Duration::from_secs(7), consumer.stop());
    stopped.await.expect("it stops at once");
    slow.rollback().await.unwrap();
}
