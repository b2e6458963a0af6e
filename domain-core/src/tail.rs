//! The cursor of a reader that follows the outbox.
//!
//! Invariant: transactions commit out of order, so a position that the reader passed without seeing
//! an event is read again until every transaction that could have drawn it has ended. No event is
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

    /// The next cursor, and how many of the poll's positions it has passed.
    pub fn advance(&self, poll: &Poll) -> (Self, usize) {
        let mut gaps = Vec::new();
        let mut after = self.after;
        let mut passed = 0;
        let mut stalled = false;
        let mut added = false;
        let open_end = (self.after + 1, i64::MAX);

        for (index, &(mut low, high)) in self.gaps.iter().chain([&open_end]).enumerate() {
            let is_end = index == self.gaps.len();
            let may_fill = is_end || !poll.writers_ended;
            while let Some(&position) = poll.positions.get(passed)
                && position <= high
                && !stalled
            {
                if position > low && may_fill {
                    stalled = gaps.len() + self.gaps.len() - index >= Self::MAX_GAPS;
                    if stalled {
                        break;
                    }
                    gaps.push((low, position - 1));
                    added |= is_end;
                }
                (low, after, passed) = (position + 1, after.max(position), passed + 1);
            }

            let unread = poll.truncated && passed == poll.positions.len();
            if !is_end && low <= high && (may_fill || unread) {
                gaps.push((low, high));
            }
        }

        let writers = match (added, gaps.is_empty()) {
            (true, _) => poll.open_writers.clone(),
            (false, false) => self.writers.clone(),
            (false, true) => Vec::new(),
        };
        let next = Self { after, gaps, writers };
        (next, passed)
    }

    /// Reads the text form. Returns `None` for any text that no cursor has.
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

    /// Many writers draw positions, then commit or roll back in an arbitrary order, while a reader
    /// polls.
    #[test]
    fn returns_every_committed_position_once() {
        for seed in 1..=50_u64 {
            let mut state = seed;
            let mut random = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % below
            };

            let (mut open, mut committed) = (BTreeMap::<String, Vec<i64>>::new(), Vec::new());
            let (mut cursor, mut seen, mut drawn) = (TailCursor::default(), Vec::new(), 0);

            for round in 0..200 {
                for _ in 0..if round < 40 { random(60) } else { 0 } {
                    drawn += 1;
                    let writer = format!("{}/{}", random(8), round / 10);
                    open.entry(writer).or_default().push(drawn);
                }

                open.retain(|_, positions| match random(if round < 60 { 12 } else { 2 }) {
                    0 => {
                        committed.append(positions);
                        false
                    }
                    one => one != 1,
                });
                committed.sort_unstable();

                let in_gap = |position: i64| {
                    cursor.gaps.iter().any(|gap| (gap.0..=gap.1).contains(&position))
                };

                let unread = committed.iter().copied();
                let unread =
                    unread.filter(|position| *position > cursor.after || in_gap(*position));
                let positions: Vec<_> = unread.take(50).collect();
                let poll = Poll {
                    writers_ended: !cursor.writers.iter().any(|writer| open.contains_key(writer)),
                    truncated: positions.len() == 50,
                    positions,
                    open_writers: open.keys().cloned().collect(),
                };

                let (next, passed) = cursor.advance(&poll);
                seen.extend_from_slice(&poll.positions[..passed]);
                cursor = TailCursor::parse(&next.to_string()).expect("a valid cursor");
                assert_eq!(cursor, next);
            }

            seen.sort_unstable();
            assert_eq!(seen, committed, "seed {seed}");
            assert_eq!(cursor.gaps, [], "seed {seed}");
        }
    }

    #[test]
    fn rejects_malformed_cursors() {
        let largest = format!("{}__", i64::MAX);
        for text in ["", "7", "-1__", "9_5-3_", "9_1-4.3-5_", "4_1-9_", "1__\0", &largest] {
            assert_eq!(TailCursor::parse(text), None, "{text:?}");
        }
    }
}
