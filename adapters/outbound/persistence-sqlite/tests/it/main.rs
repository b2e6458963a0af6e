//! The SQLite store on real files.

mod append;
mod conformance;
mod database;
mod golden;
mod inbox;
mod interactions;
mod many;
mod misbehaviour;
