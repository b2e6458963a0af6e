//! The client on a real PostgreSQL, which `COUNTERSIGN_TEST_POSTGRES_URL` names.

mod append;
mod autocommit;
mod check;
mod database;
mod everything;
mod golden;
mod hints;
mod metadata;
mod scheduling;
mod statement;
mod written;
