//! Rewrites a payload's large integers as plain digits.
//!
//! JSON Schema counts `1e18` and `9007199254740993.0` as integers, but a parser reads them as
//! doubles, which round.

use std::borrow::Cow;

/// 2^53. From this magnitude on, a double may have been rounded.
pub(crate) const EXACT_INTEGERS: f64 = 9_007_199_254_740_992.0;
/// 2^64. No integer type holds a larger number.
const LARGEST: f64 = 18_446_744_073_709_551_616.0;

/// The same JSON, without a fraction or exponent in any integer that a double could round.
pub(crate) fn with_plain_integers(json: &str) -> Cow<'_, str> {
    let bytes = json.as_bytes();
    let mut position = 0;
    let mut rewritten = String::new();
    // The end of the input that `rewritten` covers. It stays 0 if no number needs rewriting.
    let mut copied = 0;
    let mut in_string = false;
    while let Some(byte) = bytes.get(position) {
        let start = position;
        position += 1;
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => position += 1,
            b'0'..=b'9' if !in_string => {
                while let Some(b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-') = bytes.get(position)
                {
                    position += 1;
                }
                if let Some(plain) = plain(&json[start..position]) {
                    rewritten.extend([&json[copied..start], &plain]);
                    copied = position;
                }
            }
            _ => {}
        }
    }

    match copied {
        0 => json.into(),
        _ => (rewritten + &json[copied..]).into(),
    }
}

/// The digits of an unsigned number, if it needs rewriting.
fn plain(number: &str) -> Option<String> {
    if !number.contains(['.', 'e', 'E'])
        || !(EXACT_INTEGERS..=LARGEST).contains(&number.parse().ok()?)
    {
        return None;
    }

    // Move the decimal point by the exponent, in text so that nothing is rounded. The number is an
    // integer if only zeros follow the point.
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let point = whole.len().checked_add_signed(exponent.parse().ok()?)?;
    let mut digits = [whole, fraction].concat();
    digits += &"0".repeat(point.saturating_sub(digits.len()));
    let (integer, rest) = digits.split_at(point);
    let is_integer = rest.bytes().all(|digit| digit == b'0');
    is_integer.then(|| integer.trim_start_matches('0').to_owned())
}
