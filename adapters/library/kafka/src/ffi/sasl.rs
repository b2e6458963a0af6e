//! librdkafka's `OAUTHBEARER` token refresh interface.

use super::{Owned, checked};
use crate::token::Token;
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use secrecy::ExposeSecret as _;
use std::ffi::CString;
use std::time::UNIX_EPOCH;

/// Removes a pending refresh request from the SASL queue, and returns whether there was one.
/// The caller answers with a token or a failure.
pub(crate) fn take_token_request<C: ClientContext>(client: &Client<C>) -> bool {
    // SAFETY: the client outlives the queue handle and the event, each of which is destroyed once.
    unsafe {
        let Ok(queue) =
            Owned::take(rd_kafka_queue_get_sasl(client.native_ptr()), rd_kafka_queue_destroy)
        else {
            return false;
        };
        Owned::take(rd_kafka_queue_poll(queue.pointer, 0), rd_kafka_event_destroy).is_ok_and(
            |event| rd_kafka_event_type(event.pointer) == RD_KAFKA_EVENT_OAUTHBEARER_TOKEN_REFRESH,
        )
    }
}

/// Gives the client a token for its next logins.
pub(crate) fn set_token<C: ClientContext>(client: &Client<C>, token: &Token) -> Result<(), String> {
    // librdkafka's own error text may quote the token.
    const INVALID: &str = "the SASL token is malformed or has already expired";
    let value = CString::new(token.value.expose_secret()).map_err(|_| INVALID)?;

    // librdkafka takes the SASL extensions as one list of alternating names and values.
    let extensions = token
        .extensions
        .iter()
        .flatten()
        .map(|text| CString::new(text.as_str()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| INVALID)?;
    let mut pointers: Vec<_> = extensions.iter().map(|text| text.as_ptr()).collect();
    let principal_name = c"countersign";
    let expiry = (token.issued + token.lifetime).duration_since(UNIX_EPOCH).map_err(|_| INVALID)?;
    let expiry = i64::try_from(expiry.as_millis()).map_err(|_| INVALID)?;

    // SAFETY: every string is NUL-terminated and outlives the call, which copies it. With a buffer
    // size of zero no error text is written.
    let code = unsafe {
        rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            value.as_ptr(),
            expiry,
            principal_name.as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            std::ptr::null_mut(),
            0,
        )
    };
    checked(code).map_err(|_| INVALID.to_owned())
}

/// Makes librdkafka report `reason` and request a token again in ten seconds.
pub(crate) fn set_token_failure<C: ClientContext>(client: &Client<C>, reason: &str) {
    let reason = CString::new(reason).unwrap_or_else(|_| c"no token".to_owned());
    // SAFETY: the string is NUL-terminated and outlives the call, which copies it.
    unsafe { rd_kafka_oauthbearer_set_token_failure(client.native_ptr(), reason.as_ptr()) };
}
