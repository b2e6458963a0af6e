//! Compares each contract version with the previous one, in both directions.

use crate::compatibility::{Direction, incompatibilities};
use crate::{Contract, Findings, registry_schema};
use application_core::wire::RegistrySchema;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// Lists the reasons why a record that was encoded with one registry schema would be misread with
/// another.
pub type EncodingRules = fn(writer: &RegistrySchema, reader: &RegistrySchema) -> Vec<String>;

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
        if self.is_compatible() {
            f.write_str(&claim)
        } else {
            write!(f, "not {claim}: {}", self.reasons.join("; "))
        }
    }
}

/// Both verdicts on every version that has a predecessor, by `NAME.vN`. A version is *backward*
/// compatible if it accepts all payloads of its predecessor, and *forward* compatible if the
/// reverse holds. `rules` also apply if both versions were derived from registry schemas.
pub(crate) fn compare(
    folder: &Path,
    contracts: &[Contract],
    rules: Option<EncodingRules>,
) -> Result<BTreeMap<String, [Verdict; 2]>, Findings> {
    let mut sorted: Vec<&Contract> = contracts.iter().collect();
    sorted.sort_by_key(|contract| (contract.id.as_str(), contract.version.value()));

    let parse = |contract: &Contract| -> Value {
        serde_json::from_str(&contract.schema).expect("a contract's schema is JSON")
    };

    let pairs = sorted.windows(2).filter(|pair| pair[0].id == pair[1].id);
    let verdicts = pairs.map(|pair| {
        let previous = parse(pair[0]);
        let next = parse(pair[1]);
        let encodings = registry_schema(folder, pair[0])?.zip(registry_schema(folder, pair[1])?);
        let verdict = |direction| {
            let mut reasons = incompatibilities(&previous, &next, direction);
            if let Some((rules, (old, new))) = rules.zip(encodings.as_ref()) {
                reasons.extend(match direction {
                    Direction::Backward => rules(old, new),
                    Direction::Forward => rules(new, old),
                });
            }
            Verdict { direction, previous: pair[0].version.value(), reasons }
        };
        Ok((pair[1].stem(), [Direction::Backward, Direction::Forward].map(verdict)))
    });
    verdicts.collect()
}
