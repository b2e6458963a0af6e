//! Sets of NATS subjects: the addresses that a channel, filter or subscription matches.
//!
//! Invariant: comparisons are exact.
//! If two sets differ, a subject that shows the difference can be produced.
//!
//! ```
//! use nats_core::subject::{Alphabet, Domain, First, Pattern, Shape};
//!
//! let peer = Domain::tokens(&Shape {
//!     prefix: "",
//!     alphabet: Alphabet::Lower,
//!     first: First::Letter,
//!     length: 2..=20,
//! })?;
//! let domain_of = |_: &str| Some(peer.clone());
//! let ask = Pattern::parse("crew.{peer}.ask", domain_of)?;
//! let answer = Pattern::parse("crew.{peer}.answer", domain_of)?;
//!
//! assert!(!ask.meets(&answer));
//! assert!(ask.meets(&Pattern::parse("crew.*.>", domain_of)?));
//! // A stream with these subjects stores every question and misses answers.
//! let stream = ["crew.*.ask", "sites.>"];
//! assert_eq!(ask.missed_by(&stream), None);
//! assert_eq!(answer.missed_by(&stream).as_deref(), Some("crew.aa.answer"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod domain;
mod index;
mod pattern;
#[cfg(test)]
mod tests;

pub use domain::{Alphabet, Domain, DomainError, First, Shape, is_token};
pub use index::Index;
pub use pattern::{MOST_TOKENS, Pattern, PatternError, Segment};
