//! The session cookie. Browsers drop a cookie over 4 KB, so a longer token is split over several.

use crate::identity::TOKEN_BYTES;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName};
use axum::response::AppendHeaders;

const PART_BYTES: usize = 3_800;
const PARTS: usize = TOKEN_BYTES.div_ceil(PART_BYTES);

/// A cookie's value. Other services' cookies on the same host may contain any bytes.
pub(super) fn find<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let headers = headers.get_all(COOKIE).iter();
    headers
        .flat_map(|all| all.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
        .find_map(|(found, value)| (found == name).then_some(value))
}

/// The session's token.
pub(super) fn token(headers: &HeaderMap) -> Option<String> {
    let token: String = (0..PARTS)
        .map_while(|part| find(headers, &name(part)))
        .collect();
    (!token.is_empty()).then_some(token)
}

/// Stores a verified token, which is ASCII, and deletes the parts that it does not need.
pub(super) fn store_token(token: &str, secure: bool) -> AppendHeaders<Vec<(HeaderName, String)>> {
    let secure = if secure { "; Secure" } else { "" };
    let cookie = |part: usize| {
        let end = token.len().min((part + 1) * PART_BYTES);
        let value = token.get(part * PART_BYTES..end).unwrap_or_default();
        let delete = if value.is_empty() { "; Max-Age=0" } else { "" };
        format!(
            "{}={value}; Path=/console{delete}; HttpOnly; SameSite=Strict{secure}",
            name(part)
        )
    };
    AppendHeaders((0..PARTS).map(|part| (SET_COOKIE, cookie(part))).collect())
}

fn name(part: usize) -> String {
    match part {
        0 => "countersign".to_owned(),
        _ => format!("countersign.{part}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn a_token_of_any_allowed_size_survives_the_cookies() {
        for bytes in [1, PART_BYTES, PART_BYTES + 1, TOKEN_BYTES] {
            let stored: String = ('a'..='z').cycle().take(bytes).collect();
            let mut header = "other=café".to_owned();
            for (_, cookie) in store_token(&stored, true).0 {
                assert!(cookie.len() < 4_096);
                if !cookie.contains("Max-Age=0") {
                    header = format!("{header}; {}", cookie.split_once(';').unwrap().0);
                }
            }
            let header = HeaderValue::from_bytes(header.as_bytes()).unwrap();
            assert_eq!(
                token(&HeaderMap::from_iter([(COOKIE, header)])),
                Some(stored)
            );
        }
    }
}
