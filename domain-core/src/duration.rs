//! Durations as profiles and contract files write them: an integer and one unit.

use std::fmt;
use std::time::Duration;

/// Each unit's length in milliseconds, from the largest.
const UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Displays a duration in the largest unit that divides it evenly.
#[derive(Debug, Clone, Copy)]
pub struct WithUnit(pub Duration);

impl fmt::Display for WithUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let milliseconds = u64::try_from(self.0.as_millis()).unwrap_or(u64::MAX);
        let largest = UNITS.iter().find(|(_, length)| milliseconds.is_multiple_of(*length));
        let (unit, length) = largest.unwrap_or(&("ms", 1));
        write!(f, "{}{unit}", milliseconds / length)
    }
}

/// Reads `500ms`, `90s`, `15m`, `2h` or `7d`.
pub fn parse(text: &str) -> Option<Duration> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (count, unit) = text.split_at(digits);
    let (_, length) = UNITS.iter().find(|(name, _)| *name == unit)?;
    count.parse::<u64>().ok()?.checked_mul(*length).map(Duration::from_millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_a_unit_and_are_shown_in_the_largest_whole_one() {
        for (text, milliseconds) in [("500ms", 500), ("90s", 90_000), ("7d", 604_800_000)] {
            let read = parse(text);
            assert_eq!(read, Some(Duration::from_millis(milliseconds)));
            assert_eq!(WithUnit(read.unwrap()).to_string(), text);
        }

        for bad in [
            "",
            "5",
            "s",
            "-5s",
            "1.5s",
            "5 s",
            "5S",
            "+5s",
            // The number overflows, and then only its milliseconds do.
            "99999999999999999999s",
            "18446744073709551615d",
        ] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }
}
