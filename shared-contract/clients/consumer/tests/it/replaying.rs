//! Parts of a topic that are taken once more.

use crate::scene::{Scene, eventually};
use application_core::inbox::ports::{OffsetRange, ReplayRequest, ReplayScope, ReplayStatus};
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

/// A replay of the consumer `notes`.
struct Asked<'s> {
    scene: &'s Scene,
    id: CommandId,
}

impl<'s> Asked<'s> {
    async fn new(scene: &'s Scene, id: &str, topic: &str, scope: ReplayScope, anew: bool) -> Self {
        let request = ReplayRequest {
            consumer: ConsumerId::parse("notes").unwrap(),
            topic: topic.to_owned(),
            scope,
            anew,
            rate: 500,
        };
        let done = scene
            .perform("ada", id, &OperatorAction::Replay(request))
            .await;
        assert!(done.is_ok(), "{done:?}");
        let id = CommandId::parse(id).unwrap();
        Self { scene, id }
    }

    async fn standing(&self) -> ReplayStatus {
        let found = self.scene.store.replays(Some(&self.id), 1).await;
        found.unwrap().remove(0)
    }

    async fn counted(&self) -> (u64, String) {
        eventually("it is counted", async || {
            let (matched, sha256) = self.standing().await.counted?;
            Some((matched, sha256.to_hex()))
        })
        .await
    }

    async fn step(&self, operator: &str, step: BulkStep) -> Result<(), Refusal> {
        let id = format!("{}-{}-{operator}", self.id, step.as_str());
        let replay = self.id.clone();
        let step = OperatorAction::ReplayStep { replay, step };
        self.scene.perform(operator, &id, &step).await.map(drop)
    }

    async fn ends(&self, state: BulkState) -> ReplayStatus {
        eventually("it ends", async || {
            let standing = self.standing().await;
            (standing.state == state).then_some(standing)
        })
        .await
    }
}

/// What was given up is applied once its cause is mended, and nothing else is applied twice. The usual group stays
/// where it is.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_missing_is_applied_and_nothing_twice() {
    let scene = Scene::new().await;
    scene.mark_bad("a-2").await;
    for sequence in 1..=10 {
        for aggregate in ["a", "b", "c"] {
            scene.order(aggregate, sequence);
        }
    }
    scene.flush();
    let [first, second] = [(); 2].map(|()| scene.consume(scene.configuration()));
    let holds = scene.held(1).await;
    scene.resume(&holds[0], Resume::Skip).await;
    scene.applied(29).await;
    scene.caught_up().await;
    scene.mend().await;
    let lag = scene.lag().await;

    let all = Asked::new(&scene, "r-1", &scene.topic, ReplayScope::default(), false).await;
    let counted = all.counted().await;
    assert_eq!(counted.0, 30);
    assert_eq!(scene.count().await, 29, "counting has no effect");
    let same = Asked::new(&scene, "r-2", &scene.topic, ReplayScope::default(), false).await;
    assert_eq!(same.counted().await, counted);
    assert_eq!(same.step("ada", BulkStep::Cancel).await, Ok(()));
    let one = ReplayScope {
        events: vec![EventId::parse("a-2").unwrap()],
        ..ReplayScope::default()
    };
    let one = Asked::new(&scene, "r-3", &scene.topic, one, false).await;
    assert_eq!(one.counted().await.0, 1);

    assert_eq!(all.step("ada", BulkStep::Apply).await, Ok(()));
    let done = all.ends(BulkState::Done).await;
    assert_eq!((done.left, done.trouble), (Some(0), None));
    assert_eq!(scene.count().await, 30);
    assert_eq!(scene.lag().await, lag);
    first.stop().await;
    second.stop().await;
}

/// Effects are made anew under a generation that somebody else has approved, and again once each.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn effects_are_made_anew_when_somebody_else_approves() {
    let scene = Scene::new().await;
    for sequence in 1..=20 {
        scene.order("a", sequence);
    }
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(20).await;
    sqlx::query("TRUNCATE effect")
        .execute(&scene.pool)
        .await
        .unwrap();
    let again = Asked::new(&scene, "r-1", &scene.topic, ReplayScope::default(), true).await;
    assert_eq!(again.counted().await.0, 20);
    for (operator, step, answer) in [
        ("ada", BulkStep::Apply, Err(Refusal::NoApproval)),
        ("ada", BulkStep::Approve, Err(Refusal::NoApproval)),
        ("grace", BulkStep::Approve, Ok(())),
        ("grace", BulkStep::Apply, Err(Refusal::NoApproval)),
        ("ada", BulkStep::Apply, Ok(())),
    ] {
        assert_eq!(again.step(operator, step).await, answer);
    }
    again.ends(BulkState::Done).await;
    scene.applied(20).await;
    scene.assert_order().await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeats_the_part_of_a_replay_that_a_restore_lost() {
    let scene = Scene::new().await;
    (1..=10).for_each(|sequence| scene.order("a", sequence));
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(10).await;
    let replay = Asked::new(&scene, "r-1", &scene.topic, ReplayScope::default(), false).await;
    replay.counted().await;
    consumer.stop().await;
    let forget = sqlx::query("TRUNCATE effect, countersign.inbox_consumption");
    forget.execute(&scene.pool).await.unwrap();
    assert_eq!(replay.step("ada", BulkStep::Apply).await, Ok(()));
    let backup = Snapshot::take(&scene.topic).await;

    let consumer = scene.consume(scene.configuration());
    replay.ends(BulkState::Done).await;
    consumer.stop().await;
    backup.restore().await;
    assert_eq!(scene.count().await, 0);

    let consumer = scene.consume(scene.configuration());
    replay.ends(BulkState::Done).await;
    assert_eq!(scene.count().await, 10);
    scene.assert_order().await;
    consumer.stop().await;
}

/// A dead letter is taken once its cause is mended.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_are_taken_up() {
    let scene = Scene::new().await;
    let letters = format!("{}.dead", scene.topic);
    scene.create_topic(&letters, 1).await;
    scene.mark_bad("a-1").await;
    scene.order("a", 1);
    scene.order("a", 2);
    scene.flush();
    let mut configuration = scene.configuration();
    configuration.dead_letter_topic = Some(letters.clone());
    let consumer = scene.consume(configuration);
    scene.applied(1).await;
    scene.caught_up().await;
    scene.mend().await;
    let replay = Asked::new(&scene, "r-1", &letters, ReplayScope::default(), false).await;
    assert_eq!(replay.counted().await.0, 1);
    assert_eq!(replay.step("ada", BulkStep::Apply).await, Ok(()));
    replay.ends(BulkState::Done).await;
    assert_eq!(scene.effects().await, ["a-2", "a-1"]);
    consumer.stop().await;
}

/// Whoever asks at the same time gets a generation of his own.
#[tokio::test]
async fn a_new_generation_belongs_to_one_replay() {
    let scene = Scene::new().await;
    let ask = async |id| {
        let asked = Asked::new(&scene, id, &scene.topic, ReplayScope::default(), true).await;
        asked.standing().await.consumer.effect_generation
    };
    let (a, b, c, d, e, f) = tokio::join!(
        ask("r-1"),
        ask("r-2"),
        ask("r-3"),
        ask("r-4"),
        ask("r-5"),
        ask("r-6")
    );
    let mut generations = [a, b, c, d, e, f];
    generations.sort_unstable();
    assert_eq!(generations, [1, 2, 3, 4, 5, 6]);
}

/// Every step towards effects that are made anew needs the right to destroy, and a count before it.
#[tokio::test]
async fn effects_are_made_anew_by_those_who_may_destroy() {
    let scene = Scene::new().await;
    let store = Arc::new(scene.store.clone());
    let view = store.clone();
    let operators = Operators { store, view };
    let replay = Asked::new(&scene, "r-1", &scene.topic, ReplayScope::default(), true).await;
    let plain = Role {
        permissions: [Permission::Read, Permission::Dispose].into(),
        destinations: Reach::All,
        tenants: Reach::All,
    };
    let oscar = Principal::with_roles(OperatorId::parse("oscar").unwrap(), [&plain]);
    let grace = Principal::owner(OperatorId::parse("grace").unwrap());
    let step = async |who: &Principal, step: BulkStep| {
        let order = ActionRequest {
            id: CommandId::parse(format!("{step}-{}", who.name)).unwrap(),
            why: Justification {
                reason_code: ReasonCode::parse("test").unwrap(),
                reason: ReasonText::parse("it is a test").unwrap(),
                reference: ActReference::parse("change-1").unwrap(),
                approval: None,
            },
            deed: OperatorAction::ReplayStep {
                replay: replay.id.clone(),
                step,
            },
        };
        operators.act(who, order).await
    };
    for one in BulkStep::ALL {
        let denied = step(&oscar, *one).await;
        assert!(
            matches!(denied, Err(Denial::Missing(Permission::Destroy))),
            "{one}: {denied:?}"
        );
    }
    let early = step(&grace, BulkStep::Approve).await;
    assert!(
        matches!(early, Err(Denial::Refused(Refusal::Uncounted))),
        "{early:?}"
    );
    let waits_for = replay.standing().await.waits_for().unwrap();
    assert!(waits_for.contains("a running consumer named notes"));
}

/// A count that fails says why, and keeps no other one waiting. No instant is too early.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_count_that_fails_stops_nobody() {
    let scene = Scene::new().await;
    scene.order("a", 1);
    scene.flush();
    let missing = format!("{}.missing", scene.topic);
    let impossible = Asked::new(&scene, "r-1", &missing, ReplayScope::default(), false).await;
    let mut configuration = scene.configuration();
    configuration.dead_letter_topic = Some(missing.clone());
    let consumer = scene.consume(configuration);
    scene.applied(1).await;
    let trouble = eventually("it fails", async || impossible.standing().await.trouble).await;
    assert!(trouble.contains("could not be counted"), "{trouble}");
    let ever = ReplayScope {
        since: Some(DatabaseInstant::from_epoch_micros(-62_135_596_800_000_000)),
        ..ReplayScope::default()
    };
    let ever = Asked::new(&scene, "r-2", &scene.topic, ever, false).await;
    assert_eq!(ever.counted().await.0, 1);
    assert_eq!(ever.step("ada", BulkStep::Apply).await, Ok(()));
    ever.ends(BulkState::Done).await;
    consumer.stop().await;
}

/// A replay waits for what it holds itself, and lets others go first meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_held_record_keeps_no_other_replay_waiting() {
    let scene = Scene::new().await;
    scene.mark_bad("a-1").await;
    scene.order("a", 1);
    scene.order("b", 1);
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.held(1).await;
    scene.applied(1).await;
    let all = Asked::new(&scene, "r-1", &scene.topic, ReplayScope::default(), false).await;
    assert_eq!(all.counted().await.0, 2);
    assert_eq!(all.step("ada", BulkStep::Apply).await, Ok(()));
    eventually("everything was read", async || {
        (all.standing().await.left == Some(0)).then_some(())
    })
    .await;

    let other = ReplayScope {
        events: vec![EventId::parse("b-1").unwrap()],
        ..ReplayScope::default()
    };
    let other = Asked::new(&scene, "r-2", &scene.topic, other, false).await;
    assert_eq!(other.counted().await.0, 1);
    assert_eq!(other.step("ada", BulkStep::Apply).await, Ok(()));
    other.ends(BulkState::Done).await;

    let standing = all.standing().await;
    assert_eq!(standing.state, BulkState::Running);
    assert!(standing.waits_for().unwrap().contains("what it holds"));
    scene.mend().await;
    scene.resume(&scene.holds().await[0], Resume::Retry).await;
    all.ends(BulkState::Done).await;
    assert_eq!(scene.count().await, 2);
    consumer.stop().await;
}

/// Nobody would take up what a cancelled replay holds under its own generation, so it goes with it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_replay_holds_nothing() {
    let scene = Scene::new().await;
    scene.order("a", 1);
    scene.order("a", 2);
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(2).await;
    scene.mark_bad("a-1").await;
    let again = Asked::new(&scene, "r-1", &scene.topic, ReplayScope::default(), true).await;
    again.counted().await;
    assert_eq!(again.step("grace", BulkStep::Approve).await, Ok(()));
    assert_eq!(again.step("ada", BulkStep::Apply).await, Ok(()));
    let hold = scene.held(1).await.remove(0);
    assert_eq!(hold.record.consumer.effect_generation, 1);
    assert_eq!(again.step("ada", BulkStep::Cancel).await, Ok(()));
    eventually("nothing is held", async || {
        scene.holds().await.is_empty().then_some(())
    })
    .await;
    let retry = OperatorAction::Resume(ResumeRequest {
        record: hold.record,
        row_version: hold.row_version,
        how: Resume::Retry,
    });
    let retried = scene.perform("ada", "late", &retry).await;
    assert_eq!(retried, Err(Refusal::NotHeld));
    consumer.stop().await;
}

/// What the topic has lost cannot be replayed, and nobody begins somewhere else.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_offsets_end_a_replay() {
    let scene = Scene::new().await;
    for sequence in 1..=5 {
        scene.order("a", sequence);
    }
    scene.flush();
    let consumer = scene.consume(scene.configuration());
    scene.applied(5).await;
    let (partition, (_, end)) = scene
        .lag()
        .await
        .into_iter()
        .find(|(_, (_, end))| *end > 0)
        .unwrap();
    let counted = Asked::new(&scene, "r-0", &scene.topic, ReplayScope::default(), false).await;
    assert_eq!(counted.counted().await.0, 5);
    scene.kafka().delete_before(partition, end - 2).await;
    let part = OffsetRange {
        partition,
        begin: 0,
        end,
    };
    let scope = ReplayScope {
        part: Some(part),
        ..ReplayScope::default()
    };
    let replay = Asked::new(&scene, "r-1", &scene.topic, scope, false).await;
    let ended = replay.ends(BulkState::Cancelled).await;
    assert!(ended.trouble.unwrap().contains("lost"));
    assert_eq!(counted.step("ada", BulkStep::Apply).await, Ok(()));
    let ended = counted.ends(BulkState::Cancelled).await;
    assert!(ended.trouble.unwrap().contains("lost"));

    let since = ReplayScope {
        since: Some(DatabaseInstant::from_epoch_micros(0)),
        ..ReplayScope::default()
    };
    let since = Asked::new(&scene, "r-2", &scene.topic, since, false).await;
    assert_eq!(since.counted().await.0, 2);
    let trouble = since.standing().await.trouble.unwrap();
    assert!(trouble.contains("has lost the first records"), "{trouble}");
    consumer.stop().await;
}
