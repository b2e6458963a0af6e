//! The rules that a registry attaches to a schema, such as field encryption.
//! None of them is executed here.
//!
//! Invariant: a rule of an unknown kind or mode counts as one that changes data.

use application_core::catalog::registry::Rules;
use serde::Deserialize;

/// A schema's rules. Migration rules are left out, because they apply only between two versions.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleSet {
    domain_rules: Option<Vec<Rule>>,
    encoding_rules: Option<Vec<Rule>>,
}

#[derive(Debug, Deserialize)]
struct Rule {
    name: Option<String>,
    kind: Option<String>,
    mode: Option<String>,
    #[serde(rename = "type")]
    executor: Option<String>,
    disabled: Option<bool>,
}

impl RuleSet {
    /// Names the rules that records written by Countersign would bypass: all of them, and those
    /// that change data on a write. A `CONDITION` only checks data. It leaves out the rules whose
    /// name `is_ignored` accepts.
    pub(crate) fn for_writing(&self, is_ignored: impl Fn(&str) -> bool) -> Rules {
        let counts = |rule: &Rule| !rule.name.as_deref().is_some_and(&is_ignored);
        let transforms = |rule: &Rule| {
            rule.kind.as_deref() != Some("CONDITION") && rule.mode.as_deref() != Some("READ")
        };
        Rules {
            all: self.describe(counts),
            transforming: self.describe(|rule| counts(rule) && transforms(rule)),
        }
    }

    /// Names the rules without which a reader gets other values than Confluent's deserializers.
    pub(crate) fn for_reading(&self) -> Option<String> {
        self.describe(|rule| {
            rule.kind.as_deref() != Some("CONDITION") && rule.mode.as_deref() != Some("WRITE")
        })
    }

    /// Lists the enabled rules that `applies` accepts; `None` if there are none.
    fn describe(&self, applies: impl Fn(&Rule) -> bool) -> Option<String> {
        let rules = self.domain_rules.iter().chain(&self.encoding_rules).flatten();
        let active = rules.filter(|rule| rule.disabled != Some(true) && applies(rule));
        let text =
            |part: &Option<String>| part.as_deref().unwrap_or("?").escape_debug().to_string();
        let name = |rule: &Rule| format!("rule {} ({})", text(&rule.name), text(&rule.executor));
        Some(Vec::from_iter(active.map(name)).join(", ")).filter(|names| !names.is_empty())
    }
}
