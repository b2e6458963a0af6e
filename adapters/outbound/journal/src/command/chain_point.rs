//! A record's sequence and checksum, as `journal head` prints them and `--expect-head` parses them.

use journal_core::ChainHead;
use std::fmt;
use std::str::FromStr;

use domain_core::hashing::Sha256Digest;

/// `SEQUENCE:CHECKSUM`; sequence 0 denotes an empty journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChainPoint {
    pub(super) sequence: u64,
    pub(super) checksum: Sha256Digest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected SEQUENCE:CHECKSUM, as printed by `countersign journal head`")]
pub(super) struct ParseError;

impl From<ChainHead> for ChainPoint {
    fn from(head: ChainHead) -> ChainPoint {
        ChainPoint { sequence: head.records(), checksum: head.checksum() }
    }
}

impl FromStr for ChainPoint {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<ChainPoint, ParseError> {
        let (sequence, checksum) = text.split_once(':').ok_or(ParseError)?;
        let digest = Sha256Digest::from_hex(checksum).map_err(|_| ParseError)?;
        Ok(ChainPoint { sequence: sequence.parse().map_err(|_| ParseError)?, checksum: digest })
    }
}

impl fmt::Display for ChainPoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}", self.sequence, self.checksum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_and_rejects_malformed_text() {
        let point = ChainPoint::from(ChainHead::EMPTY);
        assert_eq!(point.to_string().parse(), Ok(point));
        for wrong in ["", "7", "7:", ":ab", "-1:ab", "7:abc"] {
            assert_eq!(wrong.parse::<ChainPoint>(), Err(ParseError), "{wrong}");
        }
    }
}
