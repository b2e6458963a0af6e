//! Change data capture: WAL positions, and the rule that decides whether a connector's stream is
//! continuous.

use crate::failure::named;
use std::fmt;
use std::str::FromStr;

/// A position in PostgreSQL's write-ahead log, written as `16/B374D848`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

/// The text is not a WAL position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected a WAL position such as 16/B374D848")]
pub struct InvalidLsn;

named!(
    /// The purpose of a connector.
    ConnectorRole {
        /// Publishes to the destinations' topics.
        Production = "production",
        /// Publishes a copy of every event to a separate topic, for comparison.
        Shadow = "shadow",
    }
);

named!(
    /// Why a connector may have skipped events.
    GapCause {
        /// The cluster or its timeline changed.
        Failover = "FAILOVER",
        /// The replication slot is gone.
        SlotMissing = "SLOT_MISSING",
        /// PostgreSQL removed WAL that the slot still needed.
        WalLost = "WAL_LOST",
        /// The slot is past Connect's offset.
        SlotAhead = "SLOT_AHEAD",
        /// Connect's offset is past the end of the WAL.
        OffsetAhead = "OFFSET_AHEAD",
        /// The connector passed an event that is not in its topic.
        EventsMissing = "EVENTS_MISSING",
        /// The connector was removed before all of its events were confirmed.
        RetiredEarly = "RETIRED_EARLY",
    }
);

/// Positions of one connector.
/// They must be read in the order of the fields, because each only advances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Positions {
    /// The slot's consistent point.
    pub start: Lsn,
    /// The slot's `confirmed_flush_lsn`.
    pub slot: Lsn,
    /// Connect's committed offset, if it has one.
    pub connect: Option<Lsn>,
    /// The end of the WAL.
    pub wal: Lsn,
}

impl Positions {
    /// Debezium advances the slot only to offsets that Connect has committed. A slot behind the
    /// offset is normal, and at worst causes duplicates.
    pub fn gap(&self) -> Option<GapCause> {
        let committed = self.connect.map_or(self.start, |lsn| lsn.max(self.start));
        if committed > self.wal {
            return Some(GapCause::OffsetAhead);
        }
        (self.slot > committed).then_some(GapCause::SlotAhead)
    }
}

impl GapCause {
    /// The cause as a clause for operators.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Failover => "the database failed over or was restored",
            Self::SlotMissing => "the replication slot no longer exists",
            Self::WalLost => "PostgreSQL removed WAL that the replication slot needed",
            Self::SlotAhead => "the slot was recreated or advanced, or Connect's offset was reset",
            Self::OffsetAhead => "Connect's offset is beyond the end of the WAL",
            Self::EventsMissing => {
                "the connector passed an event that is missing from its topic or differs there"
            }
            Self::RetiredEarly => "the connector was removed before all its events were confirmed",
        }
    }
}

impl fmt::Display for Lsn {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:X}/{:X}", self.0 >> 32, self.0 & 0xffff_ffff)
    }
}

impl FromStr for Lsn {
    type Err = InvalidLsn;

    fn from_str(text: &str) -> Result<Self, InvalidLsn> {
        let (high, low) = text.split_once('/').ok_or(InvalidLsn)?;
        let half = |digits| u32::from_str_radix(digits, 16).map(u64::from).map_err(|_| InvalidLsn);
        Ok(Self((half(high)? << 32) | half(low)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints_positions() {
        assert_eq!("16/B374D848".parse(), Ok(Lsn(0x16_b374_d848)));
        assert_eq!(Lsn(0x16_0000_0008).to_string(), "16/8");
        for invalid in ["", "16", "1/", "1/100000000", "x/1"] {
            assert_eq!(invalid.parse::<Lsn>(), Err(InvalidLsn));
        }
    }

    #[test]
    fn suspects_a_gap_only_when_a_position_is_ahead() {
        // The slot's position and Connect's offset. The slot started at 10, and the WAL ends at 30.
        for (slot, connect, gap) in [
            // The slot is still at its start, or at or behind Connect's offset.
            (10, None, None),
            (10, Some(5), None),
            (20, Some(20), None),
            (15, Some(20), None),
            // The slot has passed everything that Connect committed.
            (11, None, Some(GapCause::SlotAhead)),
            (21, Some(20), Some(GapCause::SlotAhead)),
            // Connect's offset is beyond the WAL.
            (20, Some(31), Some(GapCause::OffsetAhead)),
        ] {
            let positions = Positions {
                start: Lsn(10),
                slot: Lsn(slot),
                connect: connect.map(Lsn),
                wal: Lsn(30),
            };
            assert_eq!(positions.gap(), gap, "{positions:?}");
        }
    }
}
