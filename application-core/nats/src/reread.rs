//! Rereads the results of NATS peers from their stream, because a shared consumer can lose them: it
//! reaches its `max_deliver`, is deleted, or delivers to an executor with another version of the
//! contract files. A *span* is a range of times at which the stream stored messages.
//!
//! The operations of one interaction (a kind of request) share their `progress`: the spans that are
//! `done`, those that each operation has `wanted`, and the operations whose span has `failed`.
//! `unless(stop, future)` returns `None` if the executor stops first, and `?` passes that on.
//!
//! Invariant: before a deadline or a lease expires, this executor has judged (accepted or ignored)
//! every result that the stream stored until then. Judging a result twice changes nothing.

use super::advance::Run;
use super::cache::{Home, Key};
use super::ports::{Disposition, History, Source};
use super::results::Route;
use super::run::{BACKOFF, unless};
use super::spans::{Reread, Span};
use super::{Error, Event, Executor};

/// The consecutive failed reads after which the waiting operations get `Reread::Failed`.
const MAX_FAILURES: u32 = 3;
/// Bounds memory: above this many finished time spans, the list is cleared and they may be read
/// again.
const MAX_SPANS: usize = 4096;

impl Executor {
    /// Asks for the results of a span to be judged, unless they have been.
    pub(super) fn reread(&self, run: &Run<'_>, key: &Key, span: Span) -> Reread {
        // Only the results of a durable interaction can be read again from a stream.
        let stored = run.interaction.delivery.durable && run.interaction.results.is_some();
        if !stored || self.setup.transport.history().is_none() {
            return Reread::Done;
        }

        self.rereads.with(&run.admission.name, |progress| {
            if progress.done.gap(span).is_none() {
                return Reread::Done;
            }
            if progress.failed.remove(&key.id) {
                return Reread::Failed;
            }

            // An operation has one wanted span, which grows to cover each request.
            let (first_ms, last_ms) = span;
            let (wanted_first_ms, wanted_last_ms) =
                progress.wanted.entry(key.id.clone()).or_insert(span);
            *wanted_first_ms = first_ms.min(*wanted_first_ms);
            *wanted_last_ms = last_ms.max(*wanted_last_ms);
            self.rereads.requested.raise();
            Reread::Pending
        })
    }

    /// Rereads the spans that the operations of the interaction `name` ask for, and wakes each
    /// operation afterwards. Returns `None` at `stop`, or at once if the transport cannot reread.
    pub(super) async fn serve_rereads(
        &self,
        name: &str,
        mut stop: impl Future<Output = ()> + Unpin,
    ) -> Option<()> {
        let (history, rereads) = (self.setup.transport.history()?, &self.rereads);
        let routes = self.routes_to_reread(name);

        loop {
            // Start listening before taking the requests, so that none is missed.
            let requested = rereads.requested.changed(rereads.requested.count());
            let wanted = rereads.with(name, |progress| {
                if progress.done.0.len() > MAX_SPANS && !progress.wanted.is_empty() {
                    progress.done.0.clear();
                }
                std::mem::take(&mut progress.wanted)
            });
            if wanted.is_empty() {
                unless(&mut stop, requested).await?;
            }

            // The count spans the operations, so that during an outage the later ones fail at once.
            let mut failures = 0;
            for (id, span) in wanted {
                while let Some(gap) = rereads.with(name, |progress| progress.done.gap(span)) {
                    if failures == MAX_FAILURES {
                        rereads.with(name, |progress| progress.failed.insert(id.clone()));
                        break;
                    }

                    if self.judge_span(history, &routes, gap, &mut stop).await? {
                        failures = 0;
                        rereads.with(name, |progress| {
                            progress.done.add(gap);
                            progress.failed.clear();
                        });
                    } else {
                        failures += 1;
                        self.pause(BACKOFF, &mut stop).await?;
                    }
                }
                self.wake(Key { home: Home::Durable, id });
            }
        }
    }

    /// Returns whether every result of the span was judged; `None` if the executor is stopping.
    async fn judge_span(
        &self,
        history: &dyn History,
        routes: &[Route<'_>],
        span: Span,
        stop: &mut (impl Future<Output = ()> + Unpin),
    ) -> Option<bool> {
        for route in routes {
            let Source::Consumer(consumer) = route.source() else {
                continue;
            };

            let stream = &consumer.stream;
            let filter = route.receiver.address.filter();

            let mut next = None;
            loop {
                let page = match unless(stop, history.read(stream, &filter, span, next)).await? {
                    Ok(page) => page,
                    Err(cause) => {
                        let why = format!("cannot read results from stream {stream}: {cause}");
                        self.observe(Event::Failed(&Error::Unavailable(why)));
                        return Some(false);
                    }
                };

                // This judges the results as if a consumer had delivered them. One that would be
                // redelivered has not been judged.
                let dispositions = self.admit_batch(&[*route], &page.messages).await;
                if dispositions.iter().any(|disposition| *disposition != Disposition::Acknowledge) {
                    return Some(false);
                }

                next = page.next;
                if next.is_none() {
                    break;
                }
            }
        }
        Some(true)
    }
}
