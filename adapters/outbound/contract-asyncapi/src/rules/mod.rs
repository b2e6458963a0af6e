//! The rules, phase by phase.
//!
//! Invariant: a phase reports all that it finds, and runs only if those before it found nothing.

mod bindings;
mod completion;
mod interactions;
pub(crate) mod links;
pub(crate) mod native;
mod operations;
mod pipelines;
mod resolve;
pub(crate) mod runnable;
mod subjects;
mod workflows;

use crate::finding::Findings;
use crate::model::Model;

/// Judges one word of codes.
pub(crate) type Phase = fn(&Model<'_>, &mut Findings);

/// After READ and LOCK, which need no model.
pub(crate) const PHASES: [Phase; 12] = [
    resolve::check,
    subjects::tokens,
    subjects::channels,
    links::check,
    operations::check,
    native::check,
    interactions::check,
    bindings::check,
    completion::check,
    pipelines::check,
    workflows::check,
    crate::generate::check,
];

/// How many of them a draft must pass to be looked at.
pub(crate) const DRAFT: usize = 2;
