//! The adapter from any [`Writer`] to the driver-free port, [`Appender`].

use crate::hint::{self, Hint};
use crate::{AppendError, Appender, Error, Event, Outbox, Writer};

/// A transaction as an [`Appender`]. Implement your own storage ports for it too, so that a use
/// case writes its rows and its events through one value.
#[derive(Debug)]
pub struct WriterAppender<'a, W> {
    outbox: &'a Outbox,
    writer: &'a mut W,
}

impl Outbox {
    /// Lends a transaction to a use case. Its events get this outbox's metadata.
    pub fn appender<'a, W: Writer>(&'a self, transaction: &'a mut W) -> WriterAppender<'a, W> {
        WriterAppender { outbox: self, writer: transaction }
    }
}

impl<W> WriterAppender<'_, W> {
    /// The transaction, for other statements.
    pub fn writer(&mut self) -> &mut W {
        self.writer
    }
}

impl<W: Writer> Appender for WriterAppender<'_, W> {
    async fn append<E: Event + Sync>(
        &mut self,
        aggregate_id: &str,
        sequence: Option<i64>,
        event: &E,
    ) -> Result<String, AppendError> {
        Ok(self.outbox.append(self.writer, aggregate_id, sequence, event).await?)
    }
}

/// The message and the chain of sources stay the same.
impl From<Error> for AppendError {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(findings) => {
                let hint = hint::of_findings(&findings).map(|hint| Hint(hint.0).into());
                Self::Refused { findings, hint }
            }
            Error::Frozen => Self::Frozen(error.into()),
            Error::Exists(_) => Self::Exists(error.into()),
            Error::Database(_) => Self::Database(error.into()),
        }
    }
}
