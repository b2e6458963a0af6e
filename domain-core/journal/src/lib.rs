//! Rules of the hash-chained journal: sequences, checksums, the chain head and subscription
//! progress.
//!
//! Invariant: a [`ChainHead`] is reached only through [`ChainHead::EMPTY`], [`ChainHead::seal`] and
//! [`ChainHead::accept`], so a head always names the last record of one unbroken chain whose
//! sequences run from 1 without a gap. Nothing here knows files, threads or encodings; the covered
//! bytes arrive as the adapter read or encoded them.
#![forbid(unsafe_code)]

mod chain;
mod sequence;
mod subscription;

pub use chain::{ChainBreak, ChainHead, Link};
pub use sequence::{Sequence, SequenceOutOfRange};
pub use subscription::{Barrier, IllegalStep, Progress, ReplayBeyondHead, Step, SubscriptionState};
