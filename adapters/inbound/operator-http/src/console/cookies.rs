//! The session cookie. Browsers drop a cookie over 4 KB, and by default nginx rejects a response
//! with over 4 KB of headers. A long token is therefore split into parts, and each response sets
//! one.

use crate::identity::TOKEN_BYTES;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, HeaderName};
use axum::response::AppendHeaders;

const PART_BYTES: usize = 3_000;
const PARTS: usize = TOKEN_BYTES.div_ceil(PART_BYTES);

/// A cookie's value. Other services' cookies on the same host may contain any bytes.
pub(super) fn find<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers
        .get_all(COOKIE)
        .iter()
        .flat_map(|all| all.as_bytes().split(|byte| *byte == b';'))
        .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
        .find_map(|(found, value)| (found == name).then_some(value))
}

/// The session's token.
pub(super) fn token(headers: &HeaderMap) -> Option<String> {
    let token: String = (0..PARTS).map_while(|part| find(headers, &name(part))).collect();
    (!token.is_empty()).then_some(token)
}

type SetCookies = AppendHeaders<Vec<(HeaderName, String)>>;

/// Stores one part of a verified token, and deletes the next, which may remain from a longer token.
pub(super) fn store_part(token: &str, part: usize, secure: bool) -> SetCookies {
    let rest = remainder(token, part);
    let value = rest.get(..PART_BYTES).unwrap_or(rest);
    AppendHeaders(vec![cookie(part, value, secure), cookie(part.saturating_add(1), "", secure)])
}

/// Whether the response that stores this part ends the token, and has room for a redirect to
/// `location`.
pub(super) fn is_last_part(token: &str, part: usize, location: &str) -> bool {
    remainder(token, part).len() <= PART_BYTES.saturating_sub(location.len())
}

pub(super) fn delete_token() -> SetCookies {
    AppendHeaders((0..PARTS).map(|part| cookie(part, "", false)).collect())
}

/// A verified token, which is ASCII, from this part on.
fn remainder(token: &str, part: usize) -> &str {
    token.get(part.saturating_mul(PART_BYTES)..).unwrap_or_default()
}

fn cookie(part: usize, value: &str, secure: bool) -> (HeaderName, String) {
    let secure = if secure { "; Secure" } else { "" };
    let delete = if value.is_empty() { "; Max-Age=0" } else { "" };
    let name = name(part);
    (
        SET_COOKIE,
        format!("{name}={value}; Path=/console{delete}; HttpOnly; SameSite=Strict{secure}"),
    )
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
        let secure = true;
        for bytes in [1, PART_BYTES, PART_BYTES + 1, TOKEN_BYTES] {
            let stored: String = ('a'..='z').cycle().take(bytes).collect();
            // Act as a browser that also has another service's non-ASCII cookie: keep each cookie
            // that is within the size limit and not deleted, and send them all back.
            let mut header = "other=café".to_owned();
            for (_, cookie) in (0..PARTS).flat_map(|part| store_part(&stored, part, secure).0) {
                assert!(cookie.len() < 4_096);
                if !cookie.contains("Max-Age=0") {
                    header = format!("{header}; {}", cookie.split_once(';').unwrap().0);
                }
            }
            let header = HeaderValue::from_bytes(header.as_bytes()).unwrap();
            assert_eq!(token(&HeaderMap::from_iter([(COOKIE, header)])), Some(stored));
        }
    }
}
