//! JSON Schema validation in bounded time and memory.
//!
//! References let a small schema apply itself to a small payload an exponential number of times,
//! and the validator builds the errors of every branch of a failed `anyOf` before it returns one.
//!
//! Invariant: a payload is valid only if the validator finished within the step limit. The limit
//! counts work, not time, so every process reaches the same result.

mod instance;
mod meter;
mod prepare;
#[cfg(test)]
mod tests;

pub use instance::Metered;

use instance::Instance;
use jsonschema::{Retrieve, ValidationError, ValidationOptions};
use meter::{Exhausted, Meter};
use serde_json::Value;
use std::sync::Arc;

/// Steps that any payload may take.
const BASE_STEPS: u64 = 1_000_000;
/// Further steps for each unit of a payload's [`size`].
const STEPS_PER_VALUE: u64 = 1_000;
/// Text of this length counts as one value.
const BYTES_PER_VALUE: usize = 16;

/// Options for [`Validator::build`].
pub type Options<'r> = ValidationOptions<'r, Arc<dyn Retrieve>, Metered>;

/// A compiled schema. Its errors have `null` as their instance.
#[derive(Debug)]
pub struct Validator(jsonschema::Validator<Metered>);

/// Validation was abandoned, so the payload must not be accepted.
#[derive(Debug, thiserror::Error)]
#[error(
    "too complex to validate within the limit of {limit} steps; reduce the payload's nesting or simplify the schema"
)]
pub struct TooComplex {
    /// The JSON Pointer of the value at which validation stopped.
    pub pointer: String,
    limit: u64,
}

impl Validator {
    /// Compiles a schema.
    ///
    /// # Errors
    /// The schema is invalid, or too complex to compile.
    pub fn build(options: &Options<'_>, schema: &Value) -> Result<Self, ValidationError<'static>> {
        options.build(&prepare::prepare(schema)?).map(Self)
    }

    /// The payload's errors: none if it is valid, and only the first if there are too many to
    /// collect.
    ///
    /// # Errors
    /// The step limit was exceeded.
    pub fn errors<'v>(
        &'v self,
        payload: &'v Value,
    ) -> Result<Vec<ValidationError<'v>>, TooComplex> {
        self.explain(payload, || self.0.iter_errors(Instance(payload)).collect())
    }

    /// The payload's first error, if it is invalid.
    ///
    /// # Errors
    /// The step limit was exceeded.
    pub fn first_error<'v>(
        &self,
        payload: &'v Value,
    ) -> Result<Option<ValidationError<'v>>, TooComplex> {
        let collect = || Vec::from_iter(self.0.validate(Instance(payload)).err());
        Ok(self.explain(payload, collect)?.pop())
    }

    /// Decides whether the payload is valid, and only if it is not, runs `collect` for its errors.
    /// Each pass has its own step limit.
    fn explain<'v>(
        &self,
        payload: &'v Value,
        collect: impl FnOnce() -> Vec<ValidationError<'v>>,
    ) -> Result<Vec<ValidationError<'v>>, TooComplex> {
        let is_valid = || self.0.is_valid(Instance(payload));
        // Nearly every payload is valid and needs few steps, so it is not even measured.
        let quick = Meter::new(BASE_STEPS).run(is_valid);
        if matches!(quick, Ok((true, _))) {
            return Ok(Vec::new());
        }

        let limit = BASE_STEPS + STEPS_PER_VALUE * size(payload);
        let too_complex = |Exhausted { address }| TooComplex {
            pointer: pointer_to(address, payload).unwrap_or_default(),
            limit,
        };
        let verdict = quick.or_else(|_| Meter::new(limit).run(is_valid));
        let (is_accepted, _) = verdict.map_err(too_complex)?;
        if is_accepted {
            return Ok(Vec::new());
        }

        let meter = Meter::new(limit).collecting(longest_pointer(payload));
        let (mut errors, truncated) = meter.run(collect).map_err(too_complex)?;
        if truncated {
            // The later errors may describe the truncated view of the payload.
            errors.truncate(1);
        }
        if errors.is_empty() {
            // The payload is invalid, but an empty list would mean valid. No value has address 0,
            // so the error points at the whole payload.
            return Err(too_complex(Exhausted { address: 0 }));
        }
        Ok(errors)
    }
}

/// The number of values, plus one for every [`BYTES_PER_VALUE`] of strings and names.
fn size(value: &Value) -> u64 {
    match value {
        Value::String(text) => text_size(text),
        Value::Array(items) => 1 + items.iter().map(size).sum::<u64>(),
        Value::Object(members) => {
            let member = |(name, value): (&String, _)| text_size(name) - 1 + size(value);
            1 + members.iter().map(member).sum::<u64>()
        }
        _ => 1,
    }
}

fn text_size(text: &str) -> u64 {
    1 + (text.len() / BYTES_PER_VALUE) as u64
}

/// The size of the longest JSON Pointer. Every error holds its own copy of one.
fn longest_pointer(value: &Value) -> u64 {
    let longest = match value {
        Value::Array(items) => items.iter().map(|item| 1 + longest_pointer(item)).max(),
        Value::Object(members) => {
            members.iter().map(|(name, member)| text_size(name) + longest_pointer(member)).max()
        }
        _ => None,
    };
    longest.unwrap_or_default()
}

fn address_of(value: &Value) -> usize {
    std::ptr::from_ref(value).addr()
}

/// The JSON Pointer of the value inside `value` that has this memory address.
fn pointer_to(address: usize, value: &Value) -> Option<String> {
    match value {
        _ if address_of(value) == address => Some(String::new()),
        Value::Array(items) => items.iter().enumerate().find_map(|(index, item)| {
            pointer_to(address, item).map(|rest| format!("/{index}{rest}"))
        }),
        Value::Object(members) => members.iter().find_map(|(name, member)| {
            let rest = pointer_to(address, member)?;
            let name = name.replace('~', "~0").replace('/', "~1");
            Some(format!("/{name}{rest}"))
        }),
        _ => None,
    }
}
