//! Makes a job's step smaller after a timeout, so that it is not repeated unchanged.

use crate::store::StoreError;

const SMALLEST: u32 = 10;

/// The number of events in a job's next step.
pub(super) struct StepSize {
    current: u32,
    largest: u32,
}

impl StepSize {
    pub(super) fn new(largest: u32) -> Self {
        Self { current: largest, largest }
    }

    pub(super) fn get(&self) -> u32 {
        self.current
    }

    /// It grows more slowly than it shrinks, so that most steps fit their deadline.
    pub(super) fn adjust<T>(&mut self, result: &Result<T, StoreError>) {
        self.current = match result {
            Ok(_) => (self.current + self.current / 8).min(self.largest),
            Err(StoreError::Refused { .. }) => self.current,
            Err(_) => (self.current / 2).max(SMALLEST),
        };
    }
}
