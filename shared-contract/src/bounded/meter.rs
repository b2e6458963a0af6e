//! Counts the steps of the validation that runs on this thread, and ends it at a limit.
//!
//! The validator cannot be cancelled, so there are two ways to end it. *Truncating* makes every
//! object and array look empty, and the validator returns the errors that it has. *Abandoning*
//! unwinds the stack, without the panic hook.
//!
//! Invariant: truncation begins only after the first error was built, or when the result is
//! discarded anyway.

use super::address_of;
use serde_json::Value;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Steps between the first error and truncation. This bounds the memory that errors use.
const STEPS_UNTIL_TRUNCATION: u64 = 250_000;
/// Steps between truncation and abandonment, in which the branches that are still open report their
/// errors.
const STEPS_AFTER_TRUNCATION: u64 = 1_000_000;
/// Steps that an error costs, besides its pointer.
const STEPS_PER_ERROR: u64 = 50;

thread_local! {
    static STEPS_LEFT: Cell<u64> = const { Cell::new(0) };
    static PHASE: Cell<Phase> = const { Cell::new(Phase::Deciding) };
    /// The address of the value that was read last.
    static POSITION: Cell<usize> = const { Cell::new(0) };
    /// The steps that each error costs in the current pass.
    static ERROR_STEPS: Cell<u64> = const { Cell::new(0) };
}

/// The limits of one pass over a payload.
pub(super) struct Meter {
    steps: u64,
    phase: Phase,
    error_steps: u64,
}

/// The pass was abandoned at the value with this address.
pub(super) struct Exhausted {
    pub(super) address: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The pass builds no errors.
    Deciding,
    /// The pass builds errors, and has none yet.
    BeforeFirstError,
    /// It has an error, and may collect more for `STEPS_UNTIL_TRUNCATION`.
    Collecting,
    /// Objects and arrays look empty, for at most `STEPS_AFTER_TRUNCATION`.
    Truncated,
    /// The steps ran out at the value with this memory address. The result is discarded.
    Abandoned { address: usize },
}

/// The payload of the unwinding.
struct Abandon;

impl Meter {
    pub(super) fn new(steps: u64) -> Self {
        Self { steps, phase: Phase::Deciding, error_steps: 0 }
    }

    /// Makes this a pass that builds errors. Each is charged for its JSON Pointer, which costs at
    /// most `pointer_size` steps.
    pub(super) fn collecting(self, pointer_size: u64) -> Self {
        Self { phase: Phase::BeforeFirstError, error_steps: STEPS_PER_ERROR + pointer_size, ..self }
    }

    /// Returns the result of the pass, and whether it was truncated.
    pub(super) fn run<T>(self, pass: impl FnOnce() -> T) -> Result<(T, bool), Exhausted> {
        STEPS_LEFT.set(self.steps);
        PHASE.set(self.phase);
        ERROR_STEPS.set(self.error_steps);
        // A pass changes only its own context, which is dropped.
        match (catch_unwind(AssertUnwindSafe(pass)), PHASE.get()) {
            // A real panic is passed on.
            (Err(panic), _) if !panic.is::<Abandon>() => resume_unwind(panic),
            (_, Phase::Abandoned { address }) => Err(Exhausted { address }),
            (Err(panic), _) => resume_unwind(panic),
            (Ok(result), phase) => Ok((result, phase == Phase::Truncated)),
        }
    }
}

/// Counts steps that read `value`.
#[inline]
pub(super) fn read(value: &Value, steps: u64) {
    POSITION.set(address_of(value));
    spend(steps);
}

/// Counts the step to a member or item. Returns whether the validator may see it.
#[inline]
pub(super) fn descend(steps: u64) -> bool {
    spend(steps);
    !matches!(PHASE.get(), Phase::Truncated | Phase::Abandoned { .. })
}

/// Counts an error about `value`.
pub(super) fn error(value: &Value) {
    if PHASE.get() == Phase::BeforeFirstError {
        PHASE.set(Phase::Collecting);
        STEPS_LEFT.set(STEPS_UNTIL_TRUNCATION);
    }
    read(value, ERROR_STEPS.get());
}

#[inline]
fn spend(steps: u64) {
    match STEPS_LEFT.get().checked_sub(steps) {
        Some(left) => STEPS_LEFT.set(left),
        None => on_steps_exhausted(),
    }
}

/// Moves on when the steps have run out: truncates a pass that has errors, and abandons any other.
#[cold]
fn on_steps_exhausted() {
    match PHASE.get() {
        Phase::Collecting => {
            PHASE.set(Phase::Truncated);
            STEPS_LEFT.set(STEPS_AFTER_TRUNCATION);
        }
        Phase::Abandoned { .. } => {}
        Phase::Deciding | Phase::BeforeFirstError | Phase::Truncated => {
            let address = POSITION.get();
            PHASE.set(Phase::Abandoned { address });
            // With `panic = "abort"`, truncation alone ends the pass.
            if cfg!(panic = "unwind") {
                resume_unwind(Box::new(Abandon));
            }
        }
    }
}
