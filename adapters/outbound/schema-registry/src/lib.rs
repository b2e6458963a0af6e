//! A client for Confluent's schema registry API, and conversions between JSON and the registry's
//! formats.
//!
//! Invariant: a payload and a schema always give the same bytes, in every release, because
//! verification encodes events again. No error quotes a value or a credential.
#![forbid(unsafe_code)]

mod avro;
mod client;
mod codec;
mod decoder;
mod error;
mod import;
mod integers;
mod json_schema;
mod output;
mod port;
mod protobuf;
mod rules;
#[cfg(test)]
mod tests;

pub use client::{Registry, RegistryError, RegistryLogin};
pub use codec::encoder;
pub use codec::{incompatibilities, is_union};
pub use import::ignored_logical_types;
pub use import::{contract_of, read_avro, read_protobuf};
pub use rules::RuleSet;
