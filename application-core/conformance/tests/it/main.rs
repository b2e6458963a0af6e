//! The fakes pass the suites, and the shipped relay runs on them through thousands of seeded
//! histories.
#![forbid(unsafe_code)]

mod batching;
mod consume;
mod decisions;
mod fakes;
mod keyed;
mod replay;
mod sim;
mod simulation;
mod times;
mod wake_up;
