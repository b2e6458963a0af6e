//! Tests of the relay and the consumer on in-memory fakes: the fakes' own conformance, scripted
//! scenarios, and seeded simulations with injected faults.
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
