//! `cargo xtask faults --admin`: runs the administration test in
//! `app-bootstrap/tests/faults/admin`. It applies a seeded sequence of administrative actions, such
//! as backups and restores, to a running deployment.
//!
//! The product has *identity rules*, which notice a restored database or a replaced topic and keep
//! it from losing events. *Reconciliation* is the second defence: it compares the outbox with the
//! topics and consumers, and reports missing events.
//!
//! Invariant: each seed is a step (one test command) of its own, so one failure neither hides nor
//! stops the others.

use std::time::Duration;

use anyhow::Result;

use crate::nextest;
use crate::step::{LONG_LIMIT, Step};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// With --admin: the number of actions for each seed.
    #[arg(long, default_value_t = 25, requires = "admin", value_parser = clap::value_parser!(u64).range(1..=1000))]
    actions: u64,
    /// With --admin: the number of consecutive seeds to run, three at a time.
    #[arg(long, default_value_t = 1, requires = "admin", value_parser = clap::value_parser!(u64).range(1..=1000))]
    seeds: u64,
    /// With --admin: run these comma-separated actions, as a failed run prints them.
    #[arg(long, value_name = "ACTIONS", requires = "admin", conflicts_with_all = ["actions", "seeds"])]
    replay: Option<String>,
    /// With --admin: disable each identity rule in turn, and expect reconciliation to report the
    /// loss.
    #[arg(long, requires = "admin", conflicts_with_all = ["actions", "seeds", "replay"])]
    without_rules: bool,
}

impl Options {
    /// The run of the release tier.
    pub(crate) const RELEASE: Self =
        Self { actions: 25, seeds: 50, replay: None, without_rules: false };

    /// One step for each seed, or with `--without-rules` a single one for those tests.
    pub(crate) fn steps(&self, first_seed: u64) -> Result<Vec<Step>> {
        if self.without_rules {
            let tests = "binary(faults) and test(/^admin::soak::reports_loss::/)";
            let mut command = nextest::run_only(tests)?;
            command.args(["--test-threads", "2"]);
            return Ok(vec![Step::new("administration without rules", command).within(LONG_LIMIT)]);
        }
        let seeds = (0..self.seeds).map(|number| first_seed.wrapping_add(number));
        seeds.map(|seed| self.step(seed)).collect()
    }

    fn step(&self, seed: u64) -> Result<Step> {
        // The test gets ten minutes, plus 30 seconds for each action. The step's own deadline also
        // allows for building it.
        let limit = Duration::from_mins(10 + self.actions / 2);
        let test = "binary(faults) and test(=admin::soak::runs_the_requested_actions)";
        let mut command = nextest::run_within(limit, test)?;
        command
            .args(["--success-output", "immediate"])
            .env("COUNTERSIGN_ADMIN_SEED", seed.to_string())
            .env("COUNTERSIGN_ADMIN_ACTIONS", self.actions.to_string());

        match &self.replay {
            Some(list) => command.env("COUNTERSIGN_ADMIN_REPLAY", list),
            None => command.env_remove("COUNTERSIGN_ADMIN_REPLAY"),
        };
        Ok(Step::new(format!("administration, seed {seed}"), command).within(limit + LONG_LIMIT))
    }
}

#[cfg(test)]
mod tests {
    use crate::{Arguments, Task};
    use clap::Parser as _;

    /// The commands that these flags lead to.
    fn commands(flags: &str) -> Vec<String> {
        let line = format!("xtask faults --admin {flags}");
        let Task::Faults { seed, options, .. } = Arguments::parse_from(line.split(' ')).task else {
            unreachable!("the task is `faults`");
        };
        let steps = options.steps(seed).unwrap();
        steps.iter().map(|step| format!("{step:?}")).collect()
    }

    #[test]
    fn flags_reach_the_test() {
        let seeds = commands("--seed 7 --seeds 2 --actions 30");
        assert_eq!(seeds.len(), 2);
        for (command, seed) in seeds.iter().zip(7..) {
            assert!(command.contains(&format!("COUNTERSIGN_ADMIN_SEED=\"{seed}\"")));
            assert!(command.contains("COUNTERSIGN_ADMIN_ACTIONS=\"30\""));
        }
        let replay = commands("--seed 7 --replay back_up,restore:1").concat();
        assert!(replay.contains("COUNTERSIGN_ADMIN_REPLAY=\"back_up,restore:1\""));
        assert!(commands("--without-rules").concat().contains("reports_loss"));
    }
}
