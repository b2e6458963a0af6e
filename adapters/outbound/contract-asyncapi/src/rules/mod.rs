//! The rules, phase by phase.
//!
//! Invariant: a phase reports all its findings, and runs only if the earlier phases had none.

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

/// Checks the codes that share one prefix.
pub(crate) type Phase = fn(&Model<'_>, &mut Findings);

/// The phases after READ and LOCK, which need no model.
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

/// The number of phases that a draft must pass.
pub(crate) const DRAFT: usize = 2;
