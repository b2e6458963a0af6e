//! Results that arrive before their operation is admitted.

use super::{Candidate, Judgement, Route, parse};
use crate::advance::Run;
use crate::cache::Transaction;
use crate::ignore_reason::IgnoreReason;
use crate::interaction::MAX_BRANCHES;
use crate::record::EarlyResult;
use crate::{Error, Executor};

impl Executor {
    /// Keeps results that precede their operation, which happens when another application publishes
    /// the requests.
    pub(super) fn keep_early(
        &self,
        route: Route<'_>,
        transaction: &mut Transaction,
        candidates: &[Candidate<'_>],
    ) -> Result<Vec<Judgement>, Error> {
        let early = &mut transaction.record.early;
        let now = transaction.now_ms;

        let mut judgements = Vec::new();
        for Candidate { subject, peer, payload, value, stored_ms } in candidates {
            self.setup.evidence.publisher_identity(&route.receiver.channel, peer, now)?;

            let same_peer = || early.iter().filter(|other| other.subject == *subject);
            let judgement = if let Err(violation) =
                self.validate(Some(&route.receiver.payload), value)
            {
                self.report_invalid(peer, &violation.to_string());
                Err(IgnoreReason::Invalid)
            } else if same_peer().any(|other| other.payload == *payload) {
                Err(IgnoreReason::Duplicate)
            } else if same_peer().count() >= MAX_BRANCHES {
                Err(IgnoreReason::UnknownOperation)
            } else {
                let subject = (*subject).to_owned();
                let payload = (*payload).to_owned();
                early.push(EarlyResult { subject, payload, stored_ms: stored_ms.unwrap_or(now) });
                Ok(())
            };
            judgements.push(judgement);
        }
        Ok(judgements)
    }

    /// Judges the results that were kept for an operation that is now being admitted.
    pub(crate) async fn replay_early(
        &self,
        run: &Run<'_>,
        transaction: &mut Transaction,
        early: &[EarlyResult],
    ) -> Result<(), Error> {
        let Some(results) = &run.interaction.results else {
            return Ok(());
        };

        let receiver = &results.receiver;
        let route = Route {
            name: &run.admission.name,
            interaction: run.interaction,
            results,
            receiver,
            cancel: false,
            reread: false,
        };

        let parsed: Vec<_> = early
            .iter()
            .filter_map(|result| Some((result, parse(result.payload.as_bytes())?)))
            .collect();

        let candidates = parsed.iter().filter_map(|(result, (payload, value))| {
            let peer = receiver.address.parameter(&result.subject, &receiver.peer_parameter)?;
            Some(Candidate {
                subject: &result.subject,
                peer,
                payload,
                value,
                stored_ms: Some(result.stored_ms),
            })
        });
        let candidates: Vec<_> = candidates.collect();
        self.judge(run, route, &mut transaction.record, &candidates).await.map(drop)
    }
}
