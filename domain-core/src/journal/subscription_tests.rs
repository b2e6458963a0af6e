//! Tests a journal subscription's state machine: every step in every phase, where a replay may
//! start, and barriers.

use super::*;

fn sequence(value: u64) -> Sequence {
    Sequence::new(value).expect("in range")
}

fn at(processed_through: u64, phase: Phase) -> Progress {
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

    let on_the_way = at(5, Phase::Replaying { through: 6 });
    let replayed = at(5, Phase::Replaying { through: 5 });
    let cutting = at(5, Phase::CuttingOver { at: 6 });
    let cut_over = at(5, Phase::CuttingOver { at: 5 });
    let online = at(5, Phase::Online);
    let degraded = at(5, Phase::Degraded);

    // Each row has an initial state and the result of each step above.
    let table = [
        (
            on_the_way,
            [
                None,
                None,
                Some(at(6, Phase::Replaying { through: 6 })),
                None,
                None,
                None,
                None,
                None,
                Some(degraded),
            ],
        ),
        (
            replayed,
            [
                None,
                None,
                None,
                None,
                None,
                Some(at(5, Phase::CuttingOver { at: 5 })),
                Some(at(5, Phase::CuttingOver { at: 9 })),
                None,
                Some(degraded),
            ],
        ),
        (
            cutting,
            [
                None,
                None,
                Some(at(6, Phase::CuttingOver { at: 6 })),
                None,
                None,
                None,
                None,
                None,
                Some(degraded),
            ],
        ),
        (cut_over, [None, None, None, None, None, None, None, Some(online), Some(degraded)]),
        (
            online,
            [None, None, Some(at(6, Phase::Online)), None, None, None, None, None, Some(degraded)],
        ),
        (degraded, [None; 9]),
    ];

    for (start, expected) in table {
        for (step, expected) in steps.into_iter().zip(expected) {
            let refused = IllegalStep { progress: start, step };
            assert_eq!(start.next(step), expected.ok_or(refused), "{start:?}, {step:?}");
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

    for (phase, beyond) in phases {
        let progress = at(5, phase);
        assert_eq!(progress.barrier(sequence(1)), Barrier::Reached);
        assert_eq!(progress.barrier(sequence(5)), Barrier::Reached);
        assert_eq!(progress.barrier(sequence(6)), beyond);
    }
}
