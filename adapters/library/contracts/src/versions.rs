//! Compares each contract version with the previous one, in both directions.

use crate::Contract;
use crate::compatibility::{Direction, incompatibilities};
use serde_json::Value;
use std::collections::BTreeMap;

/// The comparison of a version with its predecessor in one direction.
pub(crate) struct Verdict {
    pub(crate) direction: Direction,
    previous: u32,
    reasons: Vec<String>,
}

impl Verdict {
    pub(crate) fn is_compatible(&self) -> bool {
        self.reasons.is_empty()
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let direction = match self.direction {
            Direction::Backward => "backward",
            Direction::Forward => "forward",
        };
        let claim = format!("{direction} compatible with version {}", self.previous);
        match self.is_compatible() {
            true => f.write_str(&claim),
            false => write!(f, "not {claim}: {}", self.reasons.join("; ")),
        }
    }
}

/// Both verdicts on every version that has a predecessor, by `NAME.vN`.
pub(crate) fn compare(contracts: &[Contract]) -> BTreeMap<String, [Verdict; 2]> {
    let mut sorted: Vec<&Contract> = contracts.iter().collect();
    sorted.sort_by_key(|one| (one.id.as_str(), one.version.value()));
    let parse = |one: &Contract| -> Value {
        serde_json::from_str(&one.schema).expect("a contract's schema is JSON")
    };
    let pairs = sorted.windows(2).filter(|pair| pair[0].id == pair[1].id);
    let verdicts = pairs.map(|pair| {
        let (previous, next) = (parse(pair[0]), parse(pair[1]));
        let verdict = |direction| Verdict {
            direction,
            previous: pair[0].version.value(),
            reasons: incompatibilities(&previous, &next, direction),
        };
        (
            pair[1].stem(),
            [Direction::Backward, Direction::Forward].map(verdict),
        )
    });
    verdicts.collect()
}
