//! The NATS executor in a deterministic simulation: scripted scenarios, and seeded histories with
//! faults.

mod admission;
mod broker;
mod checker;
mod contract;
mod faulty_adapters;
mod harness;
mod interactions;
mod pipelines;
mod scheduler;
mod simulation;
