//! Decides when a WebSocket or a waiting request next reads its session from the store. Both are
//! notified of this process's commits, so they poll only for those of other processes: soon after
//! activity, and then less and less often.

use sessions_core::ports::WaitsFor;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The polling interval of an idle session.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first poll after activity in a session. The interval doubles up to [`POLL_INTERVAL`].
const FIRST_POLL: Duration = Duration::from_millis(25);
/// The first poll for a command that this process will probably claim itself. Earlier polls would
/// add load just when commands have to queue.
const FIRST_POLL_BESIDE_WORKER: Duration = Duration::from_millis(250);

/// The time of a session's next poll.
pub(super) struct Polls {
    pub(super) due: Instant,
    /// The delay that follows the next poll.
    pause: Duration,
}

impl Polls {
    pub(super) fn idle() -> Self {
        Self { due: Instant::now() + POLL_INTERVAL, pause: POLL_INTERVAL }
    }

    /// Another process may commit soon, as when it can claim a command.
    pub(super) fn expect_activity(&mut self) {
        self.expect(WaitsFor::OtherProcess);
    }

    /// Brings the next poll forward, depending on which process the session is waiting for.
    pub(super) fn expect(&mut self, waits_for: WaitsFor) {
        let pause = match waits_for {
            WaitsFor::Nothing => POLL_INTERVAL,
            WaitsFor::AnyWorker => FIRST_POLL_BESIDE_WORKER,
            WaitsFor::OtherProcess => FIRST_POLL,
        };
        self.pause = self.pause.min(pause);
        self.due = self.due.min(Instant::now() + pause);
    }

    /// Makes the next poll due at once.
    pub(super) fn read_now(&mut self) {
        self.due = self.due.min(Instant::now());
    }

    /// Schedules the next poll after one that has read all of the session, and doubles the pause.
    pub(super) fn after_read(&mut self) {
        self.due = Instant::now() + self.pause;
        self.pause = POLL_INTERVAL.min(self.pause * 2);
    }

    /// Restarts the schedule after a commit of this process has brought the reader up to date.
    pub(super) fn after_commit(&mut self, waits_for: WaitsFor) {
        *self = Self::idle();
        self.expect(waits_for);
    }
}

/// Unlike `sleep_until`, it does not round a time that has just passed up to the next millisecond.
pub(super) async fn wait_until(time: Instant) {
    if time > Instant::now() {
        sleep_until(time).await;
    }
}
