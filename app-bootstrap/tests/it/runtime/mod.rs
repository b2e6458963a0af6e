//! The processes: `serve`, `dev` and `demo`.

mod addresses;
mod background;
mod demo;
mod dev;
mod dev_frameworks;
mod missing_schema;
mod prepare;
mod reload;
#[cfg(feature = "qualification")]
mod supervision;
