//! Decides whether this build may run a configuration in production.
//!
//! A *card* describes one capability, such as a broker or a kind of login, and names the tests that
//! it requires. `card_files` parses the cards, and `cards` selects those that a configuration uses.
//! `evidence` compares the build with the versions on which CI runs those tests.

pub(crate) mod card_files;
pub(crate) mod cards;
pub(crate) mod evidence;
