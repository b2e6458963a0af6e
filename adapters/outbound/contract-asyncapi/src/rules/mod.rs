//! Lists the phases of `bundle check` in the order in which they run.
//!
//! Invariant: a phase reports all its findings, and runs only if the earlier phases had none.

mod bindings;
mod completion;
mod interactions;
pub(crate) mod links;
pub(crate) mod native;
mod operations;
mod pipelines;
pub(crate) mod replies;
mod resolve;
pub(crate) mod runnable;
mod subjects;
mod workflows;

use crate::finding::Findings;
use crate::model::Model;

/// Checks the rules whose codes share one prefix, such as `LINK_`.
pub(crate) type Phase = fn(&Model<'_>, &mut Findings);

/// The phases that check the model. Parsing the files (`READ_`) and comparing them with the lock
/// file (`LOCK_`) come before it is built, and [`replies`] after all of these.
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

/// How many of the first phases an unfinished bundle must pass for reports such as `bundle diff`.
pub(crate) const DRAFT: usize = 2;
