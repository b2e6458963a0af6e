//! An operator requests a replay, a running consumer counts the selected events, and an operator
//! then starts it with `BulkStep::Apply`.
//!
//! A replay applies only the events that the inbox lacks, unless it reprocesses them.

use crate::fixture::{ConsumerFixture, eventually};
use application_core::inbox::ports::{OffsetRange, ReplayRequest, ReplaySelection, ReplayStatus};
use application_core::operator::ports::{
    OperatorAction, OperatorView as _, Refusal, ResumeRequest,
};
use application_core::operator::{
    ActionRequest, Denial, Justification, Operators, Principal, Reach, Role,
};
use domain_core::bulk::{BulkState, BulkStep};
use domain_core::identity::{
    ActReference, CommandId, ConsumerId, EventId, OperatorId, ReasonCode, ReasonText,
};
use domain_core::inbox::Resume;
use domain_core::instant::DatabaseInstant;
use domain_core::permission::Permission;
use std::sync::Arc;
use testkit::snapshot::Snapshot;

/// What a replay does with the events that were applied before.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Applied {
    Ignore,
    Reprocess,
}

/// The number of events that a replay selects, and their hash.
#[derive(Debug, PartialEq)]
struct Count {
    events: u64,
    sha256: String,
}

/// A replay of the consumer `notes`, requested by the operator `ada`.
struct TestReplay<'s> {
    fixture: &'s ConsumerFixture,
    id: CommandId,
}

impl<'s> TestReplay<'s> {
    async fn new(
        fixture: &'s ConsumerFixture,
        id: &str,
        topic: &str,
        selection: ReplaySelection,
        applied: Applied,
    ) -> Self {
        let request = ReplayRequest {
            consumer: ConsumerId::parse("notes").unwrap(),
            topic: topic.to_owned(),
            selection,
            reprocess: applied == Applied::Reprocess,
            rate: 500,
        };
        let done = fixture.perform("ada", id, &OperatorAction::Replay(request)).await;
        assert!(done.is_ok(), "{done:?}");

        let id = CommandId::parse(id).unwrap();
        Self { fixture, id }
    }

    /// Requests a replay of all of the fixture's topic.
    async fn of_whole_topic(fixture: &'s ConsumerFixture, id: &str, applied: Applied) -> Self {
        Self::new(fixture, id, &fixture.topic, ReplaySelection::default(), applied).await
    }

    async fn status(&self) -> ReplayStatus {
        let found = self.fixture.store.replays(Some(&self.id), 1).await;
        found.unwrap().remove(0)
    }

    async fn await_count(&self) -> Count {
        eventually("it is counted", async || {
            let (events, sha256) = self.status().await.counted?;
            Some(Count { events, sha256: sha256.to_hex() })
        })
        .await
    }

    async fn step(&self, operator: &str, step: BulkStep) -> Result<(), Refusal> {
        let id = format!("{}-{}-{operator}", self.id, step.as_str());
        let replay = self.id.clone();
        let step = OperatorAction::ReplayStep { replay, step };
        self.fixture.perform(operator, &id, &step).await.map(drop)
    }

    async fn wait_for_state(&self, state: BulkState) -> ReplayStatus {
        eventually("it ends", async || {
            let status = self.status().await;
            (status.state == state).then_some(status)
        })
        .await
    }
}

/// A replay applies a skipped event once its cause is fixed, and applies no other event twice. The
/// live group's offsets do not move.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replay_applies_only_missing_events() {
    let fixture = ConsumerFixture::new().await;
    fixture.mark_bad("a-2").await;
    for sequence in 1..=10 {
        for aggregate in ["a", "b", "c"] {
            fixture.order(aggregate, sequence);
        }
    }

    fixture.flush();
    let [first, second] = [(); 2].map(|()| fixture.consume(fixture.configuration()));

    // Of the 30 events, `a-2` fails and is skipped.
    let holds = fixture.await_holds(1).await;
    fixture.resume(&holds[0], Resume::Skip).await;
    fixture.await_applied(29).await;
    fixture.await_caught_up().await;
    fixture.clear_bad().await;
    let live_offsets = fixture.committed_and_end_offsets().await;

    let all = TestReplay::of_whole_topic(&fixture, "r-1", Applied::Ignore).await;
    let counted = all.await_count().await;
    assert_eq!(counted.events, 30);
    assert_eq!(fixture.count().await, 29, "counting has no effect");

    // An equal selection has the same count and hash.
    let same = TestReplay::of_whole_topic(&fixture, "r-2", Applied::Ignore).await;
    assert_eq!(same.await_count().await, counted);
    assert_eq!(same.step("ada", BulkStep::Cancel).await, Ok(()));

    let single_event = ReplaySelection {
        events: vec![EventId::parse("a-2").unwrap()],
        ..ReplaySelection::default()
    };
    let single_event =
        TestReplay::new(&fixture, "r-3", &fixture.topic, single_event, Applied::Ignore).await;
    assert_eq!(single_event.await_count().await.events, 1);

    assert_eq!(all.step("ada", BulkStep::Apply).await, Ok(()));
    let done = all.wait_for_state(BulkState::Done).await;
    assert_eq!((done.left, done.problem), (Some(0), None));
    assert_eq!(fixture.count().await, 30);
    assert_eq!(fixture.committed_and_end_offsets().await, live_offsets);

    first.stop().await;
    second.stop().await;
}

/// A replay under a new effect generation needs a second person's approval, and then applies each
/// event once more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reprocessing_needs_a_second_approver() {
    let fixture = ConsumerFixture::new().await;
    for sequence in 1..=20 {
        fixture.order("a", sequence);
    }

    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(20).await;
    sqlx::query("TRUNCATE effect").execute(&fixture.pool).await.unwrap();
    let again = TestReplay::of_whole_topic(&fixture, "r-1", Applied::Reprocess).await;
    assert_eq!(again.await_count().await.events, 20);

    // The requester cannot approve the replay, and the approver cannot start it.
    for (operator, step, answer) in [
        ("ada", BulkStep::Apply, Err(Refusal::NoApproval)),
        ("ada", BulkStep::Approve, Err(Refusal::NoApproval)),
        ("grace", BulkStep::Approve, Ok(())),
        ("grace", BulkStep::Apply, Err(Refusal::NoApproval)),
        ("ada", BulkStep::Apply, Ok(())),
    ] {
        assert_eq!(again.step(operator, step).await, answer);
    }

    again.wait_for_state(BulkState::Done).await;
    fixture.await_applied(20).await;
    fixture.assert_order().await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeats_the_part_of_a_replay_that_a_restore_lost() {
    let fixture = ConsumerFixture::new().await;
    (1..=10).for_each(|sequence| fixture.order("a", sequence));
    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(10).await;

    let replay = TestReplay::of_whole_topic(&fixture, "r-1", Applied::Ignore).await;
    replay.await_count().await;
    consumer.stop().await;

    // The backup is taken when the replay has been started, and has all ten events still to apply.
    let forget = sqlx::query("TRUNCATE effect, countersign.inbox_consumption");
    forget.execute(&fixture.pool).await.unwrap();
    assert_eq!(replay.step("ada", BulkStep::Apply).await, Ok(()));
    let backup = Snapshot::take(&fixture.topic).await;

    let consumer = fixture.consume(fixture.configuration());
    replay.wait_for_state(BulkState::Done).await;
    consumer.stop().await;
    backup.restore().await;
    assert_eq!(fixture.count().await, 0);

    let consumer = fixture.consume(fixture.configuration());
    replay.wait_for_state(BulkState::Done).await;
    assert_eq!(fixture.count().await, 10);

    fixture.assert_order().await;
    consumer.stop().await;
}

/// A dead letter can be replayed once its cause is fixed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replays_dead_letters() {
    let fixture = ConsumerFixture::new().await;
    let letters = format!("{}.dead", fixture.topic);
    fixture.create_topic(&letters, 1).await;
    fixture.mark_bad("a-1").await;
    fixture.order("a", 1);
    fixture.order("a", 2);
    fixture.flush();
    let mut configuration = fixture.configuration();
    configuration.dead_letter_topic = Some(letters.clone());

    let consumer = fixture.consume(configuration);
    fixture.await_applied(1).await;
    fixture.await_caught_up().await;
    fixture.clear_bad().await;
    let replay =
        TestReplay::new(&fixture, "r-1", &letters, ReplaySelection::default(), Applied::Ignore)
            .await;
    assert_eq!(replay.await_count().await.events, 1);
    assert_eq!(replay.step("ada", BulkStep::Apply).await, Ok(()));

    replay.wait_for_state(BulkState::Done).await;
    assert_eq!(fixture.effects().await, ["a-2", "a-1"]);
    consumer.stop().await;
}

/// Concurrent replay requests each get their own effect generation.
#[tokio::test]
async fn concurrent_replays_get_distinct_generations() {
    let fixture = ConsumerFixture::new().await;
    let request_generation = async |id| {
        let replay = TestReplay::of_whole_topic(&fixture, id, Applied::Reprocess).await;
        replay.status().await.consumer.effect_generation
    };
    let (a, b, c, d, e, f) = tokio::join!(
        request_generation("r-1"),
        request_generation("r-2"),
        request_generation("r-3"),
        request_generation("r-4"),
        request_generation("r-5"),
        request_generation("r-6")
    );
    let mut generations = [a, b, c, d, e, f];
    generations.sort_unstable();
    assert_eq!(generations, [1, 2, 3, 4, 5, 6]);
}

/// Every step of a reprocessing replay needs the `Destroy` permission, and approval needs a count
/// first.
#[tokio::test]
async fn reprocessing_needs_the_destroy_permission() {
    let fixture = ConsumerFixture::new().await;
    let store = Arc::new(fixture.store.clone());
    let operators = Operators::new(&store);
    let replay = TestReplay::of_whole_topic(&fixture, "r-1", Applied::Reprocess).await;

    let without_destroy = Role {
        permissions: [Permission::Read, Permission::Dispose].into(),
        destinations: Reach::All,
        tenants: Reach::All,
    };

    let limited_operator =
        Principal::with_roles(OperatorId::parse("oscar").unwrap(), [&without_destroy]);
    let owner = Principal::owner(OperatorId::parse("grace").unwrap());
    let step = async |principal: &Principal, step: BulkStep| {
        let request = ActionRequest {
            id: CommandId::parse(format!("{step}-{}", principal.name)).unwrap(),
            why: Justification {
                reason_code: ReasonCode::parse("test").unwrap(),
                reason: ReasonText::parse("it is a test").unwrap(),
                reference: ActReference::parse("change-1").unwrap(),
                approval: None,
            },
            action: OperatorAction::ReplayStep { replay: replay.id.clone(), step },
        };
        operators.act(principal, request).await
    };

    for each_step in BulkStep::ALL {
        let denied = step(&limited_operator, *each_step).await;
        assert!(
            matches!(denied, Err(Denial::Missing(Permission::Destroy))),
            "{each_step}: {denied:?}"
        );
    }

    let early = step(&owner, BulkStep::Approve).await;
    assert!(matches!(early, Err(Denial::Refused(Refusal::Uncounted))), "{early:?}");
    let waits_for = replay.status().await.waits_for().unwrap();
    assert!(waits_for.contains("a running consumer named notes"));
}

/// A failed count reports its cause and does not block other replays.
/// A start time can be arbitrarily early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_count_blocks_neither_replays_nor_consumption() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.flush();
    let missing = format!("{}.missing", fixture.topic);
    let impossible =
        TestReplay::new(&fixture, "r-1", &missing, ReplaySelection::default(), Applied::Ignore)
            .await;

    let mut configuration = fixture.configuration();
    configuration.dead_letter_topic = Some(missing.clone());
    let consumer = fixture.consume(configuration);
    fixture.await_applied(1).await;
    let reason = eventually("it fails", async || impossible.status().await.problem).await;
    assert!(reason.contains("could not be counted"), "{reason}");

    // 0001-01-01T00:00:00Z
    let since_year_one = ReplaySelection {
        since: Some(DatabaseInstant::from_epoch_micros(-62_135_596_800_000_000)),
        ..ReplaySelection::default()
    };
    let since_year_one =
        TestReplay::new(&fixture, "r-2", &fixture.topic, since_year_one, Applied::Ignore).await;
    assert_eq!(since_year_one.await_count().await.events, 1);
    assert_eq!(since_year_one.step("ada", BulkStep::Apply).await, Ok(()));

    since_year_one.wait_for_state(BulkState::Done).await;
    fixture.order("a", 2);
    fixture.flush();
    fixture.await_applied(2).await;
    consumer.stop().await;
}

/// A replay waits for its own held records, and other replays run in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_record_does_not_block_other_replays() {
    let fixture = ConsumerFixture::new().await;
    fixture.mark_bad("a-1").await;
    fixture.order("a", 1);
    fixture.order("b", 1);
    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_holds(1).await;
    fixture.await_applied(1).await;

    let all = TestReplay::of_whole_topic(&fixture, "r-1", Applied::Ignore).await;
    assert_eq!(all.await_count().await.events, 2);
    assert_eq!(all.step("ada", BulkStep::Apply).await, Ok(()));
    eventually("everything was read", async || (all.status().await.left == Some(0)).then_some(()))
        .await;

    let other = ReplaySelection {
        events: vec![EventId::parse("b-1").unwrap()],
        ..ReplaySelection::default()
    };
    let other = TestReplay::new(&fixture, "r-2", &fixture.topic, other, Applied::Ignore).await;
    assert_eq!(other.await_count().await.events, 1);
    assert_eq!(other.step("ada", BulkStep::Apply).await, Ok(()));
    other.wait_for_state(BulkState::Done).await;

    let status = all.status().await;
    assert_eq!(status.state, BulkState::Running);
    assert!(status.waits_for().unwrap().contains("those that it holds"));

    fixture.clear_bad().await;
    fixture.resume(&fixture.holds().await[0], Resume::Retry).await;
    all.wait_for_state(BulkState::Done).await;
    assert_eq!(fixture.count().await, 2);

    consumer.stop().await;
}

/// Cancelling a replay discards the holds of its generation, because no consumer would ever process
/// them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelling_a_replay_discards_its_holds() {
    let fixture = ConsumerFixture::new().await;
    fixture.order("a", 1);
    fixture.order("a", 2);
    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(2).await;
    fixture.mark_bad("a-1").await;

    let again = TestReplay::of_whole_topic(&fixture, "r-1", Applied::Reprocess).await;
    again.await_count().await;
    assert_eq!(again.step("grace", BulkStep::Approve).await, Ok(()));
    assert_eq!(again.step("ada", BulkStep::Apply).await, Ok(()));

    let hold = fixture.await_holds(1).await.remove(0);
    assert_eq!(hold.record.consumer.effect_generation, 1);
    assert_eq!(again.step("ada", BulkStep::Cancel).await, Ok(()));

    eventually("nothing is held", async || fixture.holds().await.is_empty().then_some(())).await;
    let retry = OperatorAction::Resume(ResumeRequest {
        record: hold.record,
        row_version: hold.row_version,
        how: Resume::Retry,
    });
    let retried = fixture.perform("ada", "late", &retry).await;
    assert_eq!(retried, Err(Refusal::NotHeld));

    consumer.stop().await;
}

/// A replay whose offsets were deleted is cancelled, instead of starting at another offset.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_offsets_cancel_a_replay() {
    let fixture = ConsumerFixture::new().await;
    for sequence in 1..=5 {
        fixture.order("a", sequence);
    }

    fixture.flush();
    let consumer = fixture.consume(fixture.configuration());
    fixture.await_applied(5).await;

    let (partition, (_, end)) = fixture
        .committed_and_end_offsets()
        .await
        .into_iter()
        .find(|(_, (_, end))| *end > 0)
        .unwrap();
    let counted = TestReplay::of_whole_topic(&fixture, "r-0", Applied::Ignore).await;
    assert_eq!(counted.await_count().await.events, 5);

    // Only the last two records remain. A replay that names the deleted offsets is cancelled, and
    // so is the one that was counted before the deletion.
    fixture.kafka().delete_before(partition, end - 2).await;
    let part = OffsetRange { partition, begin: 0, end };
    let selection = ReplaySelection { part: Some(part), ..ReplaySelection::default() };
    let replay = TestReplay::new(&fixture, "r-1", &fixture.topic, selection, Applied::Ignore).await;
    let ended = replay.wait_for_state(BulkState::Cancelled).await;
    assert!(ended.problem.unwrap().contains("lost"));
    assert_eq!(counted.step("ada", BulkStep::Apply).await, Ok(()));

    let ended = counted.wait_for_state(BulkState::Cancelled).await;
    assert!(ended.problem.unwrap().contains("lost"));

    // A replay by time counts the remaining records, and warns that earlier ones are gone.
    let since = ReplaySelection {
        since: Some(DatabaseInstant::from_epoch_micros(0)),
        ..ReplaySelection::default()
    };
    let since = TestReplay::new(&fixture, "r-2", &fixture.topic, since, Applied::Ignore).await;
    assert_eq!(since.await_count().await.events, 2);

    let reason = since.status().await.problem.unwrap();
    assert!(reason.contains("has lost the first records"), "{reason}");
    consumer.stop().await;
}
