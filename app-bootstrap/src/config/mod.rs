//! The profile: one TOML file that configures a deployment.
//!
//! `keys.rs` declares every key. [`load`] parses the file (`read.rs`), checks the rules that
//! involve several keys (`validate.rs`) and builds a [`Profile`]. Most other files read and
//! validate the keys of one table. Code outside this module sees only the typed fields.
//!
//! Invariant: a [`Profile`] has passed every check that needs no connection, and all errors are
//! reported together with their line numbers. Loading opens no file but the profile.

mod broker;
mod catalog;
mod cdc;
mod certificates;
mod derived;
mod formats;
mod index;
mod jetstream;
#[cfg(test)]
mod kafka_tests;
pub(crate) mod keys;
pub(crate) mod layout1;
#[cfg(test)]
mod limits_tests;
mod load;
mod log;
mod login;
mod mapping;
mod nats;
mod operators;
mod parts;
mod postgres;
mod profile;
mod read;
mod registry;
mod schema;
mod secret;
mod show;
mod subscriptions;
mod suggest;
#[cfg(test)]
mod tests;
mod topics;
mod validate;
mod value;
mod values;
mod webhook;

pub use keys::KEYS;
pub(crate) use load::{DEFAULT_FILE, load_for_database};
pub use load::{Problems, ProfileError, load, parse};
pub(crate) use login::login_key;
pub use login::{Login, LoginKind};
pub(crate) use nats::Nats;
pub use operators::Operators;
pub(crate) use parts::Part;
pub use profile::{Destination, Environment, Evidence, Kafka, Profile, Relay, Subscription};
pub use read::{Problem, Setting};
pub use schema::{Default, Key};
pub use secret::{Secret, SecretError};
pub use show::reference;
pub(crate) use show::{settings_as_json, settings_as_text};
pub use value::{Kind, Value};
pub use webhook::{Delivery, WebhookSettings};
