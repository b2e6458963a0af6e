//! Logical destinations.
//!
//! Invariant: a destination is not a physical topic name. The deployment maps it to a topic.

use super::text::{ascii_token, text_identity};

text_identity!(
    /// The logical name of a contract's destination: 1–96 bytes of `[a-z][a-z0-9-]*`, such as
    /// `portfolio-domain-events`.
    LogicalDestinationId,
    |text| ascii_token(
        "logical destination id",
        text,
        96,
        "[a-z][a-z0-9-]*",
        |byte| byte.is_ascii_lowercase(),
        |byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-',
    )
);
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_lower_case_words_with_hyphens() {
        assert!(LogicalDestinationId::parse("portfolio-domain-events").is_ok());
        for bad in ["", "Portfolio", "a.b", "1a", "a_b", "a\u{200b}"] {
            assert!(LogicalDestinationId::parse(bad).is_err(), "{bad:?}");
        }
    }
}
