//! The cursor of a reader that follows the outbox.
//!
//! Each event has a *position*, a number that its transaction (its *writer*) takes from a sequence.
//! Writers commit out of order or roll back, so a reader sees *gaps* between positions.
//!
//! Invariant: a gap is read again until every writer that could fill it has ended. No event is
//! missed or returned twice.

use std::fmt;

/// A reader's position. Its text form is opaque to clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TailCursor {
    /// The highest position that was read.
    pub after: i64,
    /// Inclusive, ascending ranges below `after` in which events may still appear.
    pub gaps: Vec<(i64, i64)>,
    /// The store's names for the transactions that may fill the gaps.
    pub writers: Vec<String>,
}

/// The result of polling a cursor's gaps and the positions after its end.
#[derive(Debug, Clone, Default)]
pub struct Poll {
    /// Whether the cursor's writers had all ended before the read.
    pub writers_ended: bool,
    /// The positions of committed events, ascending.
    pub positions: Vec<i64>,
    /// Whether the read stopped at its limit.
    pub truncated: bool,
    /// The writers that were open after the read.
    pub open_writers: Vec<String>,
}

impl TailCursor {
    /// The number of gaps at which the reader waits for their writers instead of passing another.
    pub(crate) const MAX_GAPS: usize = 100;

    /// The next cursor, and how many of the poll's positions it has passed. The caller may return
    /// only those events; a later poll finds the others again.
    pub fn advance(&self, poll: &Poll) -> (Self, usize) {
        let mut gaps = Vec::new();
        let mut after = self.after;
        let mut passed = 0;
        let mut at_gap_limit = false;
        let mut found_new_gap = false;

        // Walk the old gaps in order, and then everything after the cursor as one more range.
        let open_end = (self.after + 1, i64::MAX);
        for (index, &(mut low, high)) in self.gaps.iter().chain([&open_end]).enumerate() {
            let is_open_end = index == self.gaps.len();
            // An old gap can fill only while one of its writers is open.
            let may_fill = is_open_end || !poll.writers_ended;

            // Each position splits the range. The part before it is a gap if it may still fill.
            while let Some(&position) = poll.positions.get(passed)
                && position <= high
                && !at_gap_limit
            {
                if position > low && may_fill {
                    let old_gaps_left = self.gaps.len() - index;
                    at_gap_limit = gaps.len() + old_gaps_left >= Self::MAX_GAPS;
                    if at_gap_limit {
                        break;
                    }
                    gaps.push((low, position - 1));
                    found_new_gap |= is_open_end;
                }
                low = position + 1;
                after = after.max(position);
                passed += 1;
            }

            // Keep the rest of an old gap if it may still fill, or if the read stopped before it.
            let unread = poll.truncated && passed == poll.positions.len();
            if !is_open_end && low <= high && (may_fill || unread) {
                gaps.push((low, high));
            }
        }

        // Any open writer may fill a new gap, but only the earlier writers can fill the old ones.
        let writers = if found_new_gap {
            poll.open_writers.clone()
        } else if gaps.is_empty() {
            Vec::new()
        } else {
            self.writers.clone()
        };
        let next = Self { after, gaps, writers };
        (next, passed)
    }

    /// Reads the text form `AFTER_GAPS_WRITERS`, in which dots separate the items of each list, as
    /// in `9_2-3.7-7_w1.w2`. Returns `None` for any text that no cursor has.
    pub fn parse(text: &str) -> Option<Self> {
        let number = |text: &str| text.parse().ok().filter(|n| (0..i64::MAX).contains(n));
        let [after, gaps, writers] = text.split('_').collect::<Vec<_>>()[..] else {
            return None;
        };

        let gaps = gaps.split_terminator('.').map(|gap| {
            let (low, high) = gap.split_once('-')?;
            Some((number(low)?, number(high)?))
        });
        let cursor = Self {
            after: number(after)?,
            gaps: gaps.collect::<Option<_>>()?,
            writers: writers.split_terminator('.').map(str::to_owned).collect(),
        };

        // The gaps must ascend without overlapping, and end before `after`.
        let bounds = cursor.gaps.iter().flat_map(|&(low, high)| [low, high + 1]);
        let valid = bounds.chain([cursor.after]).is_sorted()
            && cursor.gaps.len() <= Self::MAX_GAPS
            && writers.bytes().all(|byte| byte.is_ascii_graphic());
        valid.then_some(cursor)
    }
}

impl fmt::Display for TailCursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gaps = self
            .gaps
            .iter()
            .map(|(low, high)| format!("{low}-{high}"))
            .collect::<Vec<_>>()
            .join(".");
        write!(out, "{}_{gaps}_{}", self.after, self.writers.join("."))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    /// The maximum number of positions that one poll returns.
    const POLL_LIMIT: usize = 50;
    const ROUNDS: u64 = 200;
    /// Writers append only in the first rounds, so that the reader can catch up.
    const APPENDING_ROUNDS: u64 = 40;
    /// From this round on, every open writer ends at once.
    const CLOSING_ROUND: u64 = 60;

    /// Many writers draw positions, then commit or roll back in an arbitrary order, while a reader
    /// polls.
    #[test]
    fn returns_every_committed_position_once() {
        for seed in 1..=50_u64 {
            // A linear congruential generator, with Knuth's multiplier.
            let mut state = seed;
            let mut random = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % below
            };

            // The positions of each open writer.
            let mut open = BTreeMap::<String, Vec<i64>>::new();
            let mut committed = Vec::new();
            let mut last_position = 0;
            let mut cursor = TailCursor::default();
            let mut returned = Vec::new();

            for round in 0..ROUNDS {
                let appends = if round < APPENDING_ROUNDS { random(60) } else { 0 };
                for _ in 0..appends {
                    last_position += 1;
                    // One of eight writers, whose names change every ten rounds.
                    let writer = format!("{}/{}", random(8), round / 10);
                    open.entry(writer).or_default().push(last_position);
                }

                // A writer commits on a 0, rolls back on a 1, and otherwise stays open.
                let outcomes = if round < CLOSING_ROUND { 12 } else { 2 };
                open.retain(|_, positions| match random(outcomes) {
                    0 => {
                        committed.append(positions);
                        false
                    }
                    1 => false,
                    _ => true,
                });
                committed.sort_unstable();

                let in_gap = |position: i64| {
                    cursor.gaps.iter().any(|&(low, high)| (low..=high).contains(&position))
                };
                let positions: Vec<_> = committed
                    .iter()
                    .copied()
                    .filter(|position| *position > cursor.after || in_gap(*position))
                    .take(POLL_LIMIT)
                    .collect();
                let poll = Poll {
                    writers_ended: !cursor.writers.iter().any(|writer| open.contains_key(writer)),
                    truncated: positions.len() == POLL_LIMIT,
                    positions,
                    open_writers: open.keys().cloned().collect(),
                };

                let (next, passed) = cursor.advance(&poll);
                returned.extend_from_slice(&poll.positions[..passed]);
                cursor = TailCursor::parse(&next.to_string()).expect("a valid cursor");
                assert_eq!(cursor, next);
            }

            returned.sort_unstable();
            assert_eq!(returned, committed, "seed {seed}");
            assert_eq!(cursor.gaps, [], "seed {seed}");
        }
    }

    #[test]
    fn rejects_malformed_cursors() {
        let largest = format!("{}__", i64::MAX);
        for text in [
            "",           // no parts
            "7",          // only one part
            "-1__",       // a negative position
            "9_5-3_",     // a reversed gap
            "9_1-4.3-5_", // overlapping gaps
            "4_1-9_",     // a gap beyond the cursor
            "1__\0",      // an unprintable writer
            &largest,     // the next position would overflow
        ] {
            assert_eq!(TailCursor::parse(text), None, "{text:?}");
        }
    }
}
