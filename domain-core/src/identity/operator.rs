//! Operator names, and the reasons and references recorded with their actions.
//!
//! Invariant: every text is bounded and holds no control character, so that an audit row can be
//! shown in a terminal or a log without escaping.

use super::aggregate::is_invisible;
use super::text::{IdentityError, ascii_token, canonical, text_identity};

text_identity!(
    /// An authenticated principal's name, as its identity provider gives it: 1–128 bytes of visible
    /// US-ASCII, such as `ada@example.com` or `auth0|5f7c8e`.
    OperatorId,
    |text| {
        let visible = |byte: u8| byte.is_ascii_graphic();
        ascii_token("operator id", text, 128, "visible US-ASCII", visible, visible)
    }
);
impl OperatorId {
    /// Whether a recorded operator name may belong to the same person, for the two-person rule.
    pub fn is_person(&self, name: &str) -> bool {
        is_same_person(self.as_str(), name)
    }
}

/// Whether two operator names may belong to one person. Every two-person rule uses this comparison.
///
/// Case is ignored, because identity providers vary it. A local operator is named
/// `local:USER@HOST`, and is the same person as that user on any other host, or with a token for
/// `USER` or `USER@DOMAIN`.
pub fn is_same_person(one: &str, other: &str) -> bool {
    const LOCAL: &str = "local:";
    fn user(name: &str) -> &str {
        let name = name.strip_prefix(LOCAL).unwrap_or(name);
        name.split_once('@').map_or(name, |(user, _)| user)
    }
    if one.starts_with(LOCAL) || other.starts_with(LOCAL) {
        user(one).eq_ignore_ascii_case(user(other))
    } else {
        one.eq_ignore_ascii_case(other)
    }
}

text_identity!(
    /// A deployment's stable code for a reason: 1–64 bytes of the event-id grammar.
    ReasonCode,
    |text| canonical("reason code", text, 64)
);
text_identity!(
    /// An incident, change or approval in another system: 1–512 bytes of visible US-ASCII that
    /// start with a letter, a digit or `#`, such as `INC-7`, `#4711` or a URL. A URL has no
    /// credentials, because the audit log is permanent.
    ActReference,
    |text| {
        const WHAT: &str = "reference";
        ascii_token(
            WHAT,
            text,
            512,
            "a ticket or URL without spaces, such as INC-7 or #4711",
            |byte| byte.is_ascii_alphanumeric() || byte == b'#',
            |byte| byte.is_ascii_graphic(),
        )?;
        let credentials = text.split_once("://").and_then(|(scheme, rest)| {
            let authority = rest.split(['/', '?', '#']).next()?;
            Some(scheme.len() + "://".len() + authority.find('@')?)
        });
        credentials.map_or(Ok(()), |offset| {
            Err(IdentityError::Character {
                what: WHAT,
                grammar: "a URL without a user name or password",
                offset,
            })
        })
    }
);
text_identity!(
    /// An operator's free-text reason: 1–1,000 bytes, not blank, without control or bidirectional
    /// control characters.
    ReasonText,
    |text| {
        const WHAT: &str = "reason text";
        const MAXIMUM: usize = 1_000;
        if text.len() > MAXIMUM {
            return Err(IdentityError::TooLong {
                what: WHAT,
                actual: text.len(),
                maximum: MAXIMUM,
            });
        }
        if text.chars().all(|c| c.is_whitespace() || is_invisible(c)) {
            return Err(IdentityError::Empty { what: WHAT });
        }
        let hidden = |c: char| c.is_control() || is_bidi_control(c);
        match text.char_indices().find(|(_, c)| hidden(*c)) {
            Some((offset, _)) => Err(IdentityError::Character {
                what: WHAT,
                grammar: "printable text (no control characters or direction marks)",
                offset,
            }),
            None => Ok(()),
        }
    }
);

/// Unicode's `Bidi_Control` characters, which could make a reason display as different text.
fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{61C}' | '\u{200E}' | '\u{200F}' | '\u{202A}'..='\u{202E}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_person_is_the_same_however_it_is_spelled() {
        let ada = OperatorId::parse("ada@example.com").expect("valid");
        assert!(ada.is_person("Ada@Example.com"));
        assert!(!ada.is_person("eve@example.com"));
        assert!(ada.is_person("local:ada@laptop"));
        assert!(!ada.is_person("ada@example.org"));
    }

    #[test]
    fn a_reference_may_be_a_ticket_number_or_a_url() {
        for accepted in [
            "INC-7",
            "#4711",
            "acme/shop#4711",
            "https://tickets.example.com/browse/OPS-7?by=ada@example.com&a=%20#comment-2",
        ] {
            assert!(ActReference::parse(accepted).is_ok(), "{accepted}");
        }

        for rejected in [
            "",
            "INC 7",
            "--reason",    // a command-line flag
            "=1+1",        // a spreadsheet formula
            "a\u{1b}[31m", // a terminal escape sequence
            "https://ada:secret@tickets.example.com/7",
            &"x".repeat(513),
        ] {
            assert!(ActReference::parse(rejected).is_err(), "{rejected:?}");
        }
    }

    #[test]
    fn a_reason_is_bounded_and_safe_to_print() {
        assert!(ReasonText::parse("broker lost its disk; see the incident").is_ok());
        assert!(ReasonText::parse("ä".repeat(500)).is_ok());
        for refused in [
            "",
            "   ",
            "\u{200B}\u{2060}", // only invisible characters
            "a\u{1b}[31m",      // a terminal escape sequence
            "a\r\nb",
            "a\u{202E}b", // right-to-left override
            "a\u{2066}b", // left-to-right isolate
            &"x".repeat(1_001),
        ] {
            assert!(ReasonText::parse(refused).is_err(), "{refused:?}");
        }
    }
}
