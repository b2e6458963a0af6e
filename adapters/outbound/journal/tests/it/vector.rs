//! A property test: under any sequence of operations, a journal and its subscriptions behave like a
//! `Vec`.

use journal_core::Sequence;
use std::io;
use std::sync::Arc;

use outbound_journal::subscription::{QueueBounds, SubscribeError};
use outbound_journal::{
    AppendOutcome, EventType, Journal, NewRecord, Refusal, SubscribeOptions, Subscription,
};
use proptest::collection::vec;
use proptest::prelude::*;
use tempfile::tempdir;

use crate::hooked::{self, Hooks};
use crate::numbered::{contents, filled, numbered, registry};
use crate::recorder::{Call, Recorder, wait_until_processed};

#[derive(Clone, Debug)]
enum Operation {
    /// Appends these without waiting in between.
    Append(Vec<Append>),
    /// Subscribes `back` records before the next one (after it, if negative), with a queue of
    /// `room` records.
    Subscribe { back: i64, room: u64 },
    /// Closes and reopens the journal.
    Reopen,
}

#[derive(Clone, Copy, Debug)]
enum Append {
    Number(i64),
    Oversize,
    UnknownType,
}

fn operation() -> impl Strategy<Value = Operation> {
    let append = prop_oneof![
        8 => any::<i32>().prop_map(|number| Append::Number(i64::from(number))),
        1 => Just(Append::Oversize),
        1 => Just(Append::UnknownType),
    ];
    prop_oneof![
        6 => vec(append, 1..12).prop_map(Operation::Append),
        3 => (-2_i64..30, 0_u64..12).prop_map(|(back, room)| Operation::Subscribe { back, room }),
        1 => Just(Operation::Reopen),
    ]
}

/// A subscription, whose consumer records its calls.
struct Follower {
    recorder: Arc<Recorder>,
    subscription: Subscription,
    /// The sequence of the first record that it asked for.
    from: usize,
}

/// Storage hooks under which the first `syncs` syncs succeed without touching the disk, and the
/// next one fails.
fn hooks(mut syncs: u32) -> Hooks {
    Hooks {
        sync_data: Box::new(move |_| {
            syncs = syncs.checked_sub(1).ok_or_else(|| io::Error::other("the disk is gone"))?;
            Ok(())
        }),
        ..Hooks::default()
    }
}

/// Appends to both the journal and the model.
/// Returns `false` if a failed sync has stopped (latched) the journal.
fn append(journal: &Journal, vector: &mut Vec<i64>, appends: &[Append]) -> bool {
    let record = |append| match append {
        Append::Number(number) => numbered(number),
        Append::Oversize => filled(0, 1_000),
        Append::UnknownType => {
            NewRecord { event_type: EventType::literal("Stranger"), ..numbered(0) }
        }
    };
    let pending: Vec<_> = appends.iter().map(|append| journal.append(record(*append))).collect();

    let mut latched = false;
    for (append, pending) in appends.iter().zip(pending) {
        match (append, pending.wait()) {
            (Append::Number(number), AppendOutcome::Committed { sequence }) => {
                assert!(!latched, "nothing is committed behind a failure");
                vector.push(*number);
                assert_eq!(sequence.value(), vector.len() as u64);
            }
            (Append::Oversize, AppendOutcome::Refused(Refusal::Oversize { .. }))
            | (Append::UnknownType, AppendOutcome::Refused(Refusal::Schema(_))) => {}
            (_, AppendOutcome::Uncertain(_) | AppendOutcome::Latched(_)) => latched = true,
            (append, other) => panic!("{append:?} ended as {other:?}"),
        }
    }
    assert_eq!(journal.failure().is_some(), latched);

    !latched
}

/// Performs [`Operation::Subscribe`]. Returns `None` if the start is rightly rejected as lying
/// beyond the next record.
fn subscribe(journal: &Journal, vector: &[i64], back: i64, room: u64) -> Option<Follower> {
    let next = vector.len() as i64 + 1;
    let from = (next - back).max(1);
    let recorder = Recorder::new();
    let options = SubscribeOptions {
        replay_from: Sequence::new(from as u64).expect("from 1"),
        queue: QueueBounds { records: room, bytes: u64::MAX },
        ..SubscribeOptions::default()
    };

    match journal.subscribe(recorder.clone(), options) {
        Ok(subscription) => Some(Follower { recorder, subscription, from: from as usize }),
        Err(SubscribeError::Range(range)) => {
            assert_eq!((from > next, range.next), (true, next as u64));
            None
        }
        Err(other) => panic!("{other:?}"),
    }
}

/// Asserts that each follower received the model's records from its starting point, and went online
/// once.
fn check(followers: &[Follower], vector: &[i64]) {
    for follower in followers {
        if let Ok(last) = Sequence::new(vector.len() as u64) {
            assert_eq!(wait_until_processed(&follower.subscription, last.value()), Ok(()));
        }
        let expected: Vec<Call> = (follower.from..=vector.len())
            .map(|place| Call::Event(place as u64, vector[place - 1]))
            .collect();
        let calls = follower.recorder.await_calls(expected.len() + 1);
        let (online, events): (Vec<Call>, Vec<Call>) =
            calls.into_iter().partition(|call| *call == Call::Online);
        assert_eq!((online.len(), events), (1, expected));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn journal_behaves_like_a_vec(operations in vec(operation(), 1..40), syncs in 0_u32..80) {
        let dir = tempdir().expect("a directory");
        let path = dir.path().join("j");
        let open = || hooked::open_with(&path, registry(), hooks(syncs)).expect("it opens");
        let (mut journal, mut vector, mut followers) = (open(), Vec::new(), Vec::new());
        let mut sync_failed = false;
        for operation in operations {
            match operation {
                Operation::Append(appends) => {
                    if !append(&journal, &mut vector, &appends) {
                        sync_failed = true;
                        break;
                    }
                }
                Operation::Subscribe { back, room } => {
                    followers.extend(subscribe(&journal, &vector, back, room));
                }
                Operation::Reopen => {
                    check(&followers, &vector);
                    followers.clear();
                    journal.close();
                    journal = open();
                    assert_eq!(journal.head().records(), vector.len() as u64);
                }
            }
        }
        // Even after a failure, a late subscriber receives the records published before it.
        let (back_to_the_start, room) = (i64::MAX, 3);
        followers.extend(subscribe(&journal, &vector, back_to_the_start, room));
        check(&followers, &vector);
        drop(journal);
        // A latched file stays locked until this process exits, so read a copy.
        let copy = dir.path().join("copy");
        std::fs::copy(&path, &copy).expect("copied");
        let stored: Vec<i64> = contents(&copy).into_iter().map(|(_, number)| number).collect();
        if sync_failed {
            // The file may also hold unacknowledged records of the batch whose sync failed.
            prop_assert!(stored.starts_with(&vector));
        } else {
            prop_assert_eq!(stored, vector);
        }
    }
}
