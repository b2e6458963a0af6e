//! Capability cards and the evidence that qualifies this build for production.

pub(crate) mod card_files;
pub(crate) mod cards;
pub(crate) mod evidence;
