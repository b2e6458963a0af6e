//! The SQLite store on real files.

mod append;
mod conformance;
mod database;
mod export;
mod golden;
mod inbox;
mod interactions;
mod many;
mod misbehaviour;
