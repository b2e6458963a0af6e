//! Wires each broker to the runtime. Commands choose a broker; `runtime` knows only the port.

pub(crate) mod copies;
pub(crate) mod jetstream;
#[cfg(feature = "demo")]
pub(crate) mod journal;
pub(crate) mod kafka;
pub(crate) mod log;
pub(crate) mod registry_rules;
pub(crate) mod verification;
