//! The synchronization primitives that the crate uses.
//!
//! Invariant: all locks, condition variables, channels and threads are imported from here, so that
//! `--cfg shuttle` can substitute its model-checking scheduler (`tests/model.rs`). The exception is
//! the process-wide table of open journal files in `claim`: it outlives a single interleaving, and
//! nothing waits while holding its lock.

#[cfg(not(shuttle))]
pub(crate) use std::{
    sync::{Condvar, Mutex, MutexGuard, mpsc},
    thread,
};

#[cfg(shuttle)]
pub(crate) use shuttle::{
    sync::{Condvar, Mutex, MutexGuard, mpsc},
    thread,
};
