//! Identifiers of commands, sessions and actors.
//!
//! Invariant: a command's id is permanently unique in its store, across all sessions.

use super::text::{IdentityError, ascii_token, text_identity};

/// Validates an id that a client has chosen.
fn check_client_id(what: &'static str, text: &str) -> Result<(), IdentityError> {
    let allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b':' | b'-');
    ascii_token(what, text, 128, "[A-Za-z0-9._:-]", allowed, allowed)
}

text_identity!(
    /// A command's id, chosen by the client: 1–128 bytes of `[A-Za-z0-9._:-]`.
    /// In HTTP it is the `Idempotency-Key`.
    CommandId,
    |text| check_client_id("command id", text)
);
text_identity!(
    /// One ordered history of commands: 1–128 bytes of `[A-Za-z0-9._:-]`.
    SessionId,
    |text| check_client_id("session id", text)
);
text_identity!(
    /// The logical executor of a session's commands, independent of any process: 1–128 bytes of
    /// `[A-Za-z0-9._:-]`.
    ActorId,
    |text| check_client_id("actor id", text)
);
text_identity!(
    /// A command's operation: 1–128 bytes of `[a-z][a-z0-9_.-]*`.
    CommandName,
    |text| ascii_token(
        "command name",
        text,
        128,
        "[a-z][a-z0-9_.-]*",
        |byte| byte.is_ascii_lowercase(),
        |byte| byte.is_ascii_lowercase()
            || byte.is_ascii_digit()
            || matches!(byte, b'_' | b'.' | b'-'),
    )
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_may_begin_with_any_of_their_characters_and_names_with_a_letter() {
        for id in ["-", ".a", "018f3b1c-7e57:1", &"x".repeat(128)] {
            assert!(CommandId::parse(id).is_ok() && SessionId::parse(id).is_ok(), "{id}");
        }
        for id in ["", "a b", "ä", "a/b", &"x".repeat(129)] {
            assert!(CommandId::parse(id).is_err() && SessionId::parse(id).is_err(), "{id}");
        }
        assert!(CommandName::parse("requeue_all.v1-2").is_ok());
        for name in ["", "Requeue", "1a", "_a", "a:b"] {
            assert!(CommandName::parse(name).is_err(), "{name}");
        }
    }
}
