//! The NATS executor in a deterministic world: scripted scenarios, and seeded histories with faults.

mod admission;
mod broker;
mod checker;
mod contract;
mod faulty_adapters;
mod interactions;
mod pipelines;
mod scheduler;
mod simulation;
mod world;
