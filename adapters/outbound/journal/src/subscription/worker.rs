//! Runs one journal subscription: replays records from the file, calls the consumer's `online`, and
//! then delivers new commits from an in-memory queue. A subscription that fails is *degraded*, and
//! receives no more records.
//!
//! Invariant: consumer errors, panics and unreadable records all take one failure path. The cursor
//! stays at the last processed record, the subscription is degraded, its queue is dropped, and the
//! cause is logged once. A failure while the journal is closing is attributed to the shutdown, and
//! the next process replays the record.

use journal_core::{ChainHead, IllegalStep, Sequence, Step};
use std::any::Any;
use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use super::{Consumer, ConsumerError, Filter, SubscribeError, SubscribeOptions};
use crate::journal::Journal;
use crate::published::{Next, Published};
use crate::rejection::{Fault, ReadError, Rejection};
use crate::scan::{Record, Scanner, Schemas};
use crate::schema::Registry;

pub(super) struct Worker {
    scanner: Scanner<File>,
    // Records up to this head are not in the queue and must be read from the file.
    file_through: ChainHead,
    dispatcher: Dispatcher,
}

/// Delivers records to the consumer.
struct Dispatcher {
    consumer: Arc<dyn Consumer>,
    filter: Filter,
    registry: Arc<Registry>,
    published: Arc<Published>,
    /// This subscription's index in `published`, which holds its queue and progress.
    seat: usize,
    replay_from: Sequence,
}

/// Why a subscription stops.
enum Halt {
    Closed,
    Failed(Failure),
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the consumer failed to apply record {sequence}")]
    Apply {
        sequence: Sequence,
        #[source]
        source: ConsumerError,
    },
    #[error("the consumer failed to go online after the replay")]
    Online(#[source] ConsumerError),
    #[error("the consumer panicked: {0}")]
    Panic(String),
    #[error("cannot read the journal")]
    Read(#[source] ReadError),
    #[error("cannot decode a committed batch")]
    Batch,
    #[error("internal error: invalid subscription state transition")]
    Step(#[source] IllegalStep),
}

impl Worker {
    /// Registers the consumer. The caller must then run the worker.
    pub(super) fn registered(
        journal: &Journal,
        consumer: Arc<dyn Consumer>,
        options: SubscribeOptions,
        file: File,
    ) -> Result<Worker, SubscribeError> {
        let replay_from = options.replay_from;
        let published = Arc::clone(&journal.published);
        let (seat, head) = published.join(&consumer, replay_from, options.queue)?;

        // The dispatcher checks the schema, so that each payload is read only once.
        let mut scanner = Scanner::new(file, Schemas::Unchecked);
        if replay_from.value() > head.records() {
            // Nothing is to be replayed, and the chain is known to hold up to here.
            scanner.resume(head);
        }

        Ok(Worker {
            scanner,
            file_through: head,
            dispatcher: Dispatcher {
                consumer,
                filter: options.filter,
                registry: Arc::clone(&journal.registry),
                published,
                seat,
                replay_from,
            },
        })
    }

    pub(super) fn seat(&self) -> usize {
        self.dispatcher.seat
    }

    pub(super) fn run(mut self) {
        let failure = match catch_unwind(AssertUnwindSafe(|| self.follow())) {
            Ok(Err(Halt::Closed)) => None,
            Ok(Err(Halt::Failed(failure))) => Some(failure),
            Err(panic) => Some(Failure::Panic(message(&*panic))),
        };
        if let Some(failure) = failure {
            self.dispatcher.fail(&failure);
        }
        self.dispatcher.published.leave(self.dispatcher.seat);
    }

    /// Replays the file, catches up with the commits made meanwhile (the *cut-over*), and then
    /// follows new ones.
    fn follow(&mut self) -> Result<!, Halt> {
        let registration_head = self.file_through;
        self.process_through(&registration_head)?;

        let cut_over = self.dispatcher.published.head();
        let at = cut_over.records();
        self.dispatcher.step(Step::CutOver { at })?;
        self.process_through(&cut_over)?;
        self.dispatcher
            .consumer
            .online()
            .map_err(|source| Halt::Failed(Failure::Online(source)))?;

        self.dispatcher.step(Step::Readied)?;
        loop {
            self.process_some(u64::MAX)?;
        }
    }

    /// Processes all records up to a published head, and no further.
    fn process_through(&mut self, goal: &ChainHead) -> Result<(), Halt> {
        while self.scanner.head().records() < goal.records() {
            self.process_some(goal.end_offset())?;
        }
        Ok(())
    }

    /// Processes the next records: from the file, up to `end`, if the queue lacks them, and
    /// otherwise from the queue.
    fn process_some(&mut self, end: u64) -> Result<(), Halt> {
        // `end` and this are byte offsets in the file.
        let file_end = self.file_through.end_offset();
        if self.scanner.head().end_offset() < file_end {
            let read_failed = |source| Halt::Failed(Failure::Read(source));
            while let Some(record) = self.scanner.next(end.min(file_end)).map_err(read_failed)? {
                self.dispatcher.process(&record)?;
            }
            return Ok(());
        }

        match self.dispatcher.published.next(self.dispatcher.seat) {
            Next::Batch(batch) => {
                for record in batch.iter() {
                    let record = record.ok_or(Halt::Failed(Failure::Batch))?;
                    self.dispatcher.process(&record)?;
                }
                // If the queue overflows later, reading the file resumes here.
                self.scanner.resume(batch.after);
                Ok(())
            }
            Next::InFile { through } => {
                self.file_through = through;
                Ok(())
            }
            Next::Closed => Err(Halt::Closed),
        }
    }
}

impl Dispatcher {
    fn process(&self, record: &Record<'_>) -> Result<(), Halt> {
        let sequence = record.sequence;
        // Up to the first record to deliver, closing must be checked here. For later records,
        // `step` has reported it after the previous one.
        if sequence <= self.replay_from && self.published.is_closed() {
            return Err(Halt::Closed);
        }
        if sequence < self.replay_from {
            return Ok(());
        }

        let refused = |source| {
            Halt::Failed(Failure::Read(ReadError::Rejected(Rejection {
                sequence: sequence.value(),
                offset: record.offset,
                fault: Fault::Schema(source),
            })))
        };
        let codec = self.registry.find(record.event_type, record.event_version).map_err(refused)?;
        if self.filter.wants(codec.yields()) {
            let event = codec.decode(record.payload).map_err(refused)?;
            self.consumer
                .apply(sequence, &*event)
                .map_err(|source| Halt::Failed(Failure::Apply { sequence, source }))?;
        } else {
            codec.validate(record.payload).map_err(refused)?;
        }
        self.step(Step::Processed(sequence))
    }

    /// Records the subscription's progress, and halts if the journal has been closed.
    fn step(&self, step: Step) -> Result<(), Halt> {
        match self.published.step(self.seat, step) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Halt::Closed),
            Err(illegal) => Err(Halt::Failed(Failure::Step(illegal))),
        }
    }

    /// Degrades the subscription, unless the journal is being closed.
    fn fail(&self, failure: &Failure) {
        let consumer = self.consumer.name();
        let error = failure as &dyn std::error::Error;
        if self.published.is_closing() {
            tracing::debug!(
                consumer,
                error,
                "journal subscription stopped because the journal is closing"
            );
            return;
        }

        let before = self.published.progress(self.seat);
        // This step is illegal only if the subscription is already degraded, and only this thread
        // degrades it.
        _ = self.published.step(self.seat, Step::Failed);

        tracing::error!(
            consumer,
            identity = ?Arc::as_ptr(&self.consumer).cast::<()>(),
            state = ?before.state(),
            processed_through = before.processed_through(),
            error,
            "journal subscription is degraded and receives no more records; fix the error and subscribe a new \
             consumer"
        );
    }
}

fn message(panic: &(dyn Any + Send)) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("(no message)").to_owned()
}

#[cfg(test)]
#[path = "closing_tests.rs"]
mod closing_tests;
