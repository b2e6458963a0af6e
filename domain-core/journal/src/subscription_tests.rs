//! Tests a journal subscription's state machine: every step in every phase, where a replay may
//! start, and barriers, which ask whether the cursor has reached a given record.

use super::*;

fn sequence(value: u64) -> Sequence {
    Sequence::new(value).expect("in range")
}

fn cursor_at(processed_through: u64, phase: Phase) -> Progress {
    Progress { processed_through, phase }
}

#[test]
fn every_step_from_every_phase() {
    let processed = |record| Step::Processed(sequence(record));
    let steps = [
        processed(4),
        processed(5),
        processed(6),
        processed(7),
        Step::CutOver { at: 4 },
        Step::CutOver { at: 5 },
        Step::CutOver { at: 9 },
        Step::Readied,
        Step::Failed,
    ];

    // Every state has processed record 5.
    let replaying = cursor_at(5, Phase::Replaying { through: 6 });
    let replayed = cursor_at(5, Phase::Replaying { through: 5 });
    let before_cutover = cursor_at(5, Phase::CuttingOver { at: 6 });
    let at_cutover = cursor_at(5, Phase::CuttingOver { at: 5 });
    let online = cursor_at(5, Phase::Online);
    let degraded = cursor_at(5, Phase::Degraded);

    // Each state with its legal steps and their results. All other steps must be rejected.
    let failure = (Step::Failed, degraded);
    let table = [
        (replaying, vec![(processed(6), cursor_at(6, Phase::Replaying { through: 6 })), failure]),
        (
            replayed,
            vec![
                (Step::CutOver { at: 5 }, at_cutover),
                (Step::CutOver { at: 9 }, cursor_at(5, Phase::CuttingOver { at: 9 })),
                failure,
            ],
        ),
        (before_cutover, vec![(processed(6), cursor_at(6, Phase::CuttingOver { at: 6 })), failure]),
        (at_cutover, vec![(Step::Readied, online), failure]),
        (online, vec![(processed(6), cursor_at(6, Phase::Online)), failure]),
        (degraded, vec![]),
    ];

    for (start, transitions) in table {
        for step in steps {
            let expected = match transitions.iter().find(|(legal, _)| *legal == step) {
                Some(&(_, next)) => Ok(next),
                None => Err(IllegalStep { progress: start, step }),
            };
            assert_eq!(start.next(step), expected, "{start:?}, {step:?}");
        }
    }
}

#[test]
fn a_replay_begins_anywhere_up_to_the_next_record() {
    for (from, records) in [(1, 0), (1, 3), (3, 3), (4, 3)] {
        let registered = Progress::registered(sequence(from), records).expect("no gap");
        assert_eq!(registered.processed_through(), from - 1);
        assert_eq!(registered.state(), SubscriptionState::CatchingUp);
    }

    for (from, records) in [(2, 0), (5, 3)] {
        assert_eq!(
            Progress::registered(sequence(from), records),
            Err(ReplayBeyondHead { replay_from: sequence(from), next: records + 1 })
        );
    }
}

#[test]
fn a_barrier_looks_at_the_cursor_first() {
    let phases = [
        (Phase::Replaying { through: 9 }, Barrier::Pending),
        (Phase::CuttingOver { at: 9 }, Barrier::Pending),
        (Phase::Online, Barrier::Pending),
        (Phase::Degraded, Barrier::Degraded),
    ];

    for (phase, ahead_of_cursor) in phases {
        let progress = cursor_at(5, phase);
        assert_eq!(progress.barrier(sequence(1)), Barrier::Reached);
        assert_eq!(progress.barrier(sequence(5)), Barrier::Reached);
        assert_eq!(progress.barrier(sequence(6)), ahead_of_cursor);
    }
}
