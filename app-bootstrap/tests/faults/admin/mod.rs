//! The administration test: restores, clones, topic changes and operator actions in a random order,
//! under writers.
//!
//! A seeded generator picks among the [`actions`] that the state allows, after Materialize's Zippy.
//! The [`oracle`] judges the result. A failed run prints its actions, and the same list can be run
//! again or shortened.

mod actions;
mod application;
mod database;
mod jetstream;
mod kafka;
mod operator;
mod oracle;
mod soak;
mod system;
mod webhook;

use crate::Random;
use actions::{ACTIONS, Action};
use std::time::Instant;
use system::SystemUnderTest;

/// An action's `pick`, with which it chooses its variant or target, is below this.
const PICK_BOUND: usize = 48;
/// The transactions that the writers commit after each action.
const COMMITS_BETWEEN_ACTIONS: usize = 4;

/// The seed yields a failing receiver, a killed process, added partitions, a restore and a
/// recreated topic. Choose another one with these if a change to [`ACTIONS`] alters that.
#[tokio::test(flavor = "multi_thread")]
async fn accounts_for_every_event_after_a_short_seed() {
    let (seed, actions) = (277_026, 7);
    run_seed(seed, actions).await;
}

/// Runs `count` generated actions.
async fn run_seed(seed: u64, count: usize) {
    let (mut random, mut left) = (Random(seed).branch(), 0..count);
    run(seed, |system| {
        left.next()?;
        let allowed = ACTIONS.iter().filter(|action| (action.is_allowed)(system));
        // Each action appears as often as its weight says.
        let weighted = allowed.flat_map(|action| std::iter::repeat_n(action, action.weight));
        let weighted: Vec<_> = weighted.collect();
        Some((weighted[random.below(weighted.len())], random.below(PICK_BOUND)))
    })
    .await;
}

/// Runs a comma-separated list of `NAME` or `NAME:PICK`. The seed drives only the writers.
async fn run_list(seed: u64, list: &str) {
    let steps: Vec<_> = list.split(',').map(|step| parse(step.trim())).collect();
    let mut steps = steps.into_iter();
    run(seed, |_| steps.next()).await;
}

fn parse(step: &str) -> (&'static Action, usize) {
    let (name, pick) = step.split_once(':').unwrap_or((step, "0"));
    let Some(action) = ACTIONS.iter().find(|action| action.name == name) else {
        let names: Vec<_> = ACTIONS.iter().map(|action| action.name).collect();
        panic!("unknown action {name:?}; use one of {}", names.join(", "));
    };
    let pick = pick.parse();
    (action, pick.expect("a step is NAME or NAME:NUMBER"))
}

/// Runs the actions that `next` yields, each with its `pick`, and then the final check.
async fn run(
    seed: u64,
    mut next: impl FnMut(&SystemUnderTest) -> Option<(&'static Action, usize)>,
) {
    // Dropped last, so that it prints after the logs of the processes.
    let mut history = History { seed, steps: Vec::new() };
    let start = Instant::now();
    let announce = |step: &str| println!("{:5.1} s {step}", start.elapsed().as_secs_f32());

    let mut system = SystemUnderTest::start(&mut Random(seed)).await;
    while let Some((action, pick)) = next(&system) {
        let step = format!("{}:{pick}", action.name);
        assert!((action.is_allowed)(&system), "{step} is not allowed now");
        announce(&step);
        history.steps.push(step);
        (action.run)(&mut system, pick).await;
        system.writers.commit(COMMITS_BETWEEN_ACTIONS).await;
    }

    announce("final check");
    system.writers.stop().await;
    oracle::settle(&mut system).await;
    let events = system.committed().await.len();
    system.end().await;
    announce(&format!("seed {seed} passed with {events} events"));
}

/// Prints how to repeat a run that failed.
struct History {
    seed: u64,
    steps: Vec<String>,
}

impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let (seed, steps) = (self.seed, self.steps.join(","));
            eprintln!("to repeat: cargo xtask faults --admin --seed {seed} --replay {steps}");
        }
    }
}
