//! Fault injection: `serve` processes, PostgreSQL and brokers fail while applications keep writing.
//!
//! Invariant: results are read from the database and the topic, not from the relay. A fault that
//! did not take effect fails the test.

#![expect(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

mod account;
mod addresses;
mod admin;
mod alerts;
mod chaos;
mod consumers;
mod evidence;
#[cfg(target_os = "linux")]
mod full_disk;
mod log;
mod lost_commits;
mod pause;
mod postgres;
mod scheduling;
mod silent;
mod soak;
mod subscription;
mod topics;
mod writers;

use std::time::Duration;
use testkit::service::app;
use testkit::wait::pass;
use testkit::{server, tcp_proxy};

/// The duration and random seed of a fault run.
#[derive(Debug, Clone, Copy)]
struct RunSettings {
    /// How long the run keeps injecting faults.
    faults: Duration,
    seed: u64,
}

impl RunSettings {
    /// Reads the variables that `cargo xtask faults` sets. The default is a short run.
    fn from_environment() -> Self {
        let number = |name, otherwise| {
            std::env::var(name).map_or(otherwise, |text| {
                text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}"))
            })
        };
        Self {
            faults: Duration::from_secs(number("COUNTERSIGN_FAULT_SECONDS", 25)),
            seed: number("COUNTERSIGN_FAULT_SEED", 1),
        }
    }
}

/// A seeded random number generator (splitmix64; Steele, Lea and Flood, 2014).
#[derive(Debug, Clone)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A new generator whose sequence is independent of later calls to this one.
    fn branch(&mut self) -> Self {
        Self(self.next())
    }

    /// One of `0..bound`.
    fn below(&mut self, bound: usize) -> usize {
        let bound = u64::try_from(bound).unwrap();
        usize::try_from(self.next() % bound).unwrap()
    }

    /// Returns `true` with probability `1 / times`.
    fn one_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }

    fn shuffled<T: Copy, const N: usize>(&mut self, mut all: [T; N]) -> [T; N] {
        for last in (1..N).rev() {
            all.swap(last, self.below(last + 1));
        }
        all
    }

    /// Sleeps for a random number of milliseconds in this range.
    async fn pause(&mut self, least: usize, most: usize) {
        let time = least + self.below(most - least + 1);
        pass(Duration::from_millis(u64::try_from(time).unwrap())).await;
    }
}
