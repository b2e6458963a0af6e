//! An event's state at one consumer, as operators see it.

use crate::failure::named;

named!(
    /// An event's outcome at a consumer.
    Consumption {
        /// Its effect is committed, or its webhook accepted it.
        Applied = "APPLIED",
        /// It is stored and will be tried again automatically.
        Retrying = "RETRYING",
        /// It is stored until an operator retries or skips it.
        Held = "HELD",
        /// It is stored behind an earlier record of its key.
        Blocked = "BLOCKED",
        /// It was moved to the dead-letter topic.
        DeadLettered = "DEAD_LETTERED",
        /// An operator discarded it.
        Skipped = "SKIPPED",
        /// It is not consumed yet, was filtered out, or is older than the inbox remembers.
        NotRecorded = "NOT_RECORDED",
    }
);
