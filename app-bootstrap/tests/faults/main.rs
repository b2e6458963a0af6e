//! Several `serve` processes, a database and a broker of the test's own, and everything that can happen to
//! them while services write.
//!
//! Invariant: what is claimed at the end is read from the database and from the topic, not from the relay, and
//! a fault that did not take effect fails the test.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod account;
mod addresses;
mod admin;
mod alerts;
mod chaos;
mod consumers;
mod evidence;
mod forgotten;
#[cfg(target_os = "linux")]
mod full;
mod postgres;
mod released;
mod scheduling;
mod soak;
mod subscription;
mod topics;
mod writers;

use std::time::Duration;
use testkit::service::app;
use testkit::wait::pass;
use testkit::{line, server};

/// How long faults happen, and what decides about them.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    faults: Duration,
    seed: u64,
}

impl Bounds {
    /// As `cargo xtask faults` sets them; short without it.
    fn of_environment() -> Self {
        let number = |name, otherwise| {
            std::env::var(name).map_or(otherwise, |text| {
                text.parse()
                    .unwrap_or_else(|_| panic!("{name} is no number: {text}"))
            })
        };
        Self {
            faults: Duration::from_secs(number("COUNTERSIGN_FAULT_SECONDS", 25)),
            seed: number("COUNTERSIGN_FAULT_SEED", 1),
        }
    }
}

/// Reproducible choices (splitmix64; Steele, Lea and Flood, 2014).
#[derive(Debug, Clone)]
struct Choices(u64);

impl Choices {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Others that do not depend on how often these are asked.
    fn branch(&mut self) -> Self {
        Self(self.next())
    }

    /// One of `0..bound`.
    fn below(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).unwrap();
        usize::try_from(self.next() % bound).unwrap()
    }

    /// Once in so many times.
    fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    fn shuffled<T: Copy, const N: usize>(&mut self, mut all: [T; N]) -> [T; N] {
        for last in (1..N).rev() {
            all.swap(last, self.below(last + 1));
        }
        all
    }

    /// Lets a time between these pass, in milliseconds.
    async fn pause(&mut self, least: usize, most: usize) {
        let time = least + self.below(most - least + 1);
        pass(Duration::from_millis(u64::try_from(time).unwrap())).await;
    }
}
