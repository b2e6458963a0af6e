//! Finds the integers that a JSON value cannot hold exactly.

/// Every integer of this many digits fits in 64 bits.
const SAFE_DIGITS: usize = 18;

/// Whether a valid JSON text has an integer that does not fit in 64 bits. Parsing would round it to
/// a floating-point number.
pub fn has_oversized_integer(json: &str) -> bool {
    let is_oversized = |token: &str| {
        let digits = token.strip_prefix('-').unwrap_or(token);
        digits.len() > SAFE_DIGITS
            && digits.bytes().all(|byte| byte.is_ascii_digit())
            && token.parse::<i64>().is_err()
            && token.parse::<u64>().is_err()
    };

    // Without its escaped backslashes and quotes, every second part is outside the strings.
    let unescaped = json.replace(r"\\", "").replace(r#"\""#, "");
    let outside_strings = unescaped.split('"').step_by(2);
    let mut tokens = outside_strings
        .flat_map(|part| part.split(|c: char| "[]{},:".contains(c) || c.is_ascii_whitespace()));
    tokens.any(is_oversized)
}

#[cfg(test)]
mod tests {
    use super::has_oversized_integer;

    #[test]
    fn finds_only_integers_beyond_64_bits_outside_strings() {
        for (json, expected) in [
            // `u64::MAX + 1`.
            ("18446744073709551616", true),
            // `i64::MIN - 1`, after a string that ends with an escaped backslash.
            (r#"{"a\\":[-9223372036854775809]}"#, true),
            // `u64::MAX` and `i64::MIN` themselves.
            ("[18446744073709551615, -9223372036854775808]", false),
            // Floating-point numbers.
            ("[1e30, 18446744073709551616.5, 0.18446744073709551616]", false),
            // Inside a string, after an escaped quote.
            (r#""a\" 18446744073709551616 ""#, false),
        ] {
            assert_eq!(has_oversized_integer(json), expected, "{json}");
        }
    }
}
