//! Contracts, as their files, the command line and consumers see them.

mod bundle;
mod command;
mod encodings;
mod envelope;
mod evolution;
mod import;
