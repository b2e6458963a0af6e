//! Delivery states, and the dispositions that an operator can apply to an event.
//!
//! Invariant: `EXHAUSTED` and `HOLD` stop automatic delivery but do not resolve an event. It blocks
//! later events of its ordering key until an operator acts.

use crate::failure::named;

named!(
    /// An event's delivery state, under the name that all interfaces use.
    State {
        /// Waiting to be sent.
        Ready = "READY",
        /// In a batch that is in flight.
        Claimed = "CLAIMED",
        /// Waiting for its partition's next retry.
        RetryWait = "RETRY_WAIT",
        /// The broker's acknowledgement is recorded.
        DeliveryRecorded = "DELIVERY_RECORDED",
        /// The relay has stopped retrying; an operator must resolve it.
        Exhausted = "EXHAUSTED",
        /// Held until an operator resolves it.
        Hold = "HOLD",
        /// An operator discarded it, which unblocked its ordering key.
        Skipped = "SKIPPED",
        /// A compensating event took its place.
        Compensated = "COMPENSATED",
        /// Appended while another system published the outbox; no acknowledgement is recorded.
        LegacyRecordedUnverified = "LEGACY_RECORDED_UNVERIFIED",
        /// An unverified event that an operator has accepted as delivered.
        LegacyAcceptedUnverified = "LEGACY_ACCEPTED_UNVERIFIED",
    }
);

named!(
    /// An operator's decision about one event.
    Disposition {
        /// Send the same bytes again, as the next delivery generation.
        Requeue = "REMEDIATE_AND_REQUEUE",
        /// Hold the event, which blocks its ordering key.
        Hold = "HOLD",
        /// Discard the event and deliver its successors.
        Skip = "SKIP_WITH_GAP",
        /// Replace the event with another and deliver its successors.
        Compensate = "COMPENSATE",
        /// Accept an unverified event as delivered.
        AcceptLegacy = "ACCEPT_LEGACY",
    }
);

impl State {
    /// Whether the event needs an operator: it has failed, or its publication is unverified.
    pub fn needs_operator(self) -> bool {
        matches!(self, Self::Exhausted | Self::Hold | Self::LegacyRecordedUnverified)
    }

    /// The state after a disposition, or `None` if it is not allowed.
    /// None is allowed while the event is in flight.
    pub fn after(self, disposition: Disposition) -> Option<Self> {
        match (self, disposition) {
            (
                Self::Exhausted | Self::Hold | Self::LegacyRecordedUnverified,
                Disposition::Requeue,
            ) => Some(Self::Ready),
            (Self::Ready | Self::RetryWait | Self::Exhausted, Disposition::Hold) => {
                Some(Self::Hold)
            }
            (Self::Exhausted | Self::Hold, Disposition::Skip) => Some(Self::Skipped),
            (Self::Exhausted | Self::Hold, Disposition::Compensate) => Some(Self::Compensated),
            (Self::LegacyRecordedUnverified, Disposition::AcceptLegacy) => {
                Some(Self::LegacyAcceptedUnverified)
            }
            _ => None,
        }
    }
}

impl Disposition {
    /// Whether this outbox will never send the event afterwards.
    /// Such a disposition needs an approval.
    pub fn is_destructive(self) -> bool {
        matches!(self, Self::Skip | Self::Compensate | Self::AcceptLegacy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_exactly_these_dispositions() {
        let steps: Vec<_> = State::ALL
            .iter()
            .flat_map(|from| Disposition::ALL.iter().map(move |disposition| (*from, *disposition)))
            .filter_map(|(from, disposition)| {
                Some((from.as_str(), disposition.as_str(), from.after(disposition)?.as_str()))
            })
            .collect();
        assert_eq!(
            steps,
            [
                ("READY", "HOLD", "HOLD"),
                ("RETRY_WAIT", "HOLD", "HOLD"),
                ("EXHAUSTED", "REMEDIATE_AND_REQUEUE", "READY"),
                ("EXHAUSTED", "HOLD", "HOLD"),
                ("EXHAUSTED", "SKIP_WITH_GAP", "SKIPPED"),
                ("EXHAUSTED", "COMPENSATE", "COMPENSATED"),
                ("HOLD", "REMEDIATE_AND_REQUEUE", "READY"),
                ("HOLD", "SKIP_WITH_GAP", "SKIPPED"),
                ("HOLD", "COMPENSATE", "COMPENSATED"),
                ("LEGACY_RECORDED_UNVERIFIED", "REMEDIATE_AND_REQUEUE", "READY"),
                ("LEGACY_RECORDED_UNVERIFIED", "ACCEPT_LEGACY", "LEGACY_ACCEPTED_UNVERIFIED"),
            ]
        );
    }

    #[test]
    fn names_round_trip() {
        for state in State::ALL {
            assert_eq!(State::from_name(state.as_str()), Some(*state));
        }
        assert_eq!(State::from_name("ready"), None);
    }
}
