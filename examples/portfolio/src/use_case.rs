//! Changes an aggregate and appends its event. It knows only ports, and no database driver.

use crate::events::{PosterPublished, WorkLogCompleted, WorkLogReserved};
use countersign_append::{AppendError, Appender};

/// The event that a command appends.
#[derive(Debug)]
pub(crate) enum Action {
    Reserve(WorkLogReserved),
    Complete(WorkLogCompleted),
    Publish(PosterPublished),
}

/// The work logs and posters, within a transaction.
pub(crate) trait Aggregates {
    type Error: From<AppendError>;

    /// Changes an aggregate if its rules allow that, and returns its new version.
    fn change(&mut self, action: &Action) -> impl Future<Output = Result<i64, Self::Error>> + Send;
}

pub(crate) async fn apply<T: Aggregates + Appender>(
    tx: &mut T,
    action: &Action,
) -> Result<(), T::Error> {
    // The aggregate's new version becomes the event's sequence.
    let version = Some(tx.change(action).await?);
    match action {
        Action::Reserve(event) => tx.append(&event.work_log_id, version, event).await?,
        Action::Complete(event) => tx.append(&event.work_log_id, version, event).await?,
        Action::Publish(event) => tx.append(&event.poster_id, version, event).await?,
    };
    Ok(())
}
