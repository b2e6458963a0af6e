//! The event filter of lists and bulk actions.
//!
//! Invariant: a filter's JSON form is complete, so a stored filter keeps its meaning.

use domain_core::delivery::State;
use domain_core::failure::FailureClass;
use domain_core::identity::{AggregateId, ContractId, LogicalDestinationId, TenantScope};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};

/// Selects events. Except for `state`, an absent field matches every event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// [`State::Exhausted`], [`State::Hold`], or a state set by an operator.
    /// `None` matches all states that need an operator.
    pub state: Option<State>,
    /// The failure class.
    pub class: Option<FailureClass>,
    /// The contract.
    pub contract: Option<ContractId>,
    /// One of these destinations.
    pub destinations: Option<Vec<LogicalDestinationId>>,
    /// One of these tenants.
    pub tenants: Option<Vec<TenantScope>>,
    /// Entered its current state before this time.
    pub before: Option<DatabaseInstant>,
    /// The aggregate's id, whatever its type.
    pub aggregate: Option<AggregateId>,
}

impl Filter {
    /// The names of the states that match.
    pub fn state_names(&self) -> Vec<&'static str> {
        let matches =
            |state: &&State| self.state.map_or(state.needs_operator(), |wanted| **state == wanted);
        State::ALL.iter().filter(matches).map(|state| state.as_str()).collect()
    }

    /// The filter as stored and audited.
    pub fn facts(&self) -> Value {
        json!({
            "state": self.state.map(State::as_str),
            "class": self.class.map(FailureClass::as_str),
            "contract": self.contract.as_ref().map(|contract| contract.as_str()),
            "destinations": self.destinations.as_deref().map(texts),
            "tenants": self.tenants.as_deref().map(texts),
            "before": self.before.map(DatabaseInstant::epoch_micros),
            "aggregate": self.aggregate.as_ref().map(|aggregate| aggregate.as_str()),
        })
    }

    /// The inverse of [`facts`](Self::facts); `None` if the JSON is not a valid filter.
    pub(crate) fn from_facts(facts: &str) -> Option<Self> {
        let facts: Value = serde_json::from_str(facts).ok()?;
        let destination = |name: &str| LogicalDestinationId::parse(name).ok();
        Some(Self {
            state: optional_value(&facts["state"], State::from_name)?,
            class: optional_value(&facts["class"], FailureClass::from_name)?,
            contract: optional_value(&facts["contract"], |name| ContractId::parse(name).ok())?,
            destinations: optional_list(&facts["destinations"], destination)?,
            tenants: optional_list(&facts["tenants"], |name| TenantScope::from_stored(name).ok())?,
            before: match &facts["before"] {
                Value::Null => None,
                at => Some(DatabaseInstant::from_epoch_micros(at.as_i64()?)),
            },
            aggregate: optional_value(&facts["aggregate"], |id| AggregateId::parse(id).ok())?,
        })
    }
}

fn texts<T: AsRef<str>>(all: &[T]) -> Vec<&str> {
    all.iter().map(AsRef::as_ref).collect()
}

/// Parses an optional string: `Some(None)` for null, and `None` for an invalid value.
fn optional_value<T>(value: &Value, read: impl Fn(&str) -> Option<T>) -> Option<Option<T>> {
    match value {
        Value::Null => Some(None),
        value => read(value.as_str()?).map(Some),
    }
}

/// Like [`optional_value`], for an array of strings.
fn optional_list<T>(value: &Value, read: impl Fn(&str) -> Option<T>) -> Option<Option<Vec<T>>> {
    let Value::Array(all) = value else {
        return value.is_null().then_some(None);
    };
    let all = all.iter().map(|value| read(value.as_str()?));
    all.collect::<Option<_>>().map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_through_its_json_form() {
        let filter = Filter {
            state: Some(State::Hold),
            class: Some(FailureClass::TooOld),
            contract: ContractId::parse("shop.order.placed").ok(),
            destinations: Some(vec![LogicalDestinationId::parse("shop-events").expect("valid")]),
            tenants: Some(Vec::new()),
            before: Some(DatabaseInstant::from_epoch_micros(7)),
            aggregate: AggregateId::parse("42").ok(),
        };

        for filter in [filter, Filter::default()] {
            let facts = filter.facts().to_string();
            assert_eq!(Filter::from_facts(&facts), Some(filter));
        }

        for invalid in ["", "{\"state\": \"GONE\"}", "{\"tenants\": [1]}"] {
            assert_eq!(Filter::from_facts(invalid), None);
        }
    }
}
