//! Says how the target of a redirect differs from the webhook's URL.
//!
//! Invariant: the text quotes no part of either, because a path or a query may hold a token.

use library_http::Uri;

const REMEDY: &str = "Redirects are not followed, so set the subscription's `url` to the final one";

/// Continues "responded with 308". `location` is the response's header.
pub(crate) fn explain(url: &Uri, location: Option<&str>) -> String {
    let Some(target) = location.and_then(|location| resolve(url, location)) else {
        return format!(". {REMEDY}");
    };

    let has_same_path = url.path().trim_end_matches('/') == target.path().trim_end_matches('/');
    let host = |url: &Uri| url.host().map(str::to_ascii_lowercase);
    let differences = [
        (url.scheme() != target.scheme(), "its scheme"),
        (host(url) != host(&target), "its host"),
        (explicit_port(url) != explicit_port(&target), "its port"),
        (has_same_path && url.path() != target.path(), "a trailing slash"),
        (!has_same_path, "its path"),
        (url.query() != target.query(), "its query"),
    ];
    let differences = differences.into_iter().filter_map(|(differs, part)| differs.then_some(part));

    match Vec::from_iter(differences).join(" and ") {
        none if none.is_empty() => " to the same URL. Check the receiver's proxy".to_owned(),
        parts if has_same_path => format!(" to a URL that differs by {parts}. {REMEDY}"),
        parts => format!(
            " to a URL that differs by {parts}. {REMEDY}, or exempt the route from a login page"
        ),
    }
}

/// The port, unless it is the scheme's default.
fn explicit_port(url: &Uri) -> Option<u16> {
    let default = if url.scheme_str() == Some("https") { 443 } else { 80 };
    url.port_u16().filter(|port| *port != default)
}

/// Makes a location absolute. Dot segments stay, so such a target differs by its path.
fn resolve(url: &Uri, location: &str) -> Option<Uri> {
    let (scheme, authority, path) = (url.scheme_str()?, url.authority()?, url.path());
    let has_scheme = location.split('/').next().is_some_and(|first| first.ends_with(':'));

    let target = if has_scheme {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else if location.starts_with('?') {
        format!("{scheme}://{authority}{path}{location}")
    } else {
        let (directory, _) = path.rsplit_once('/')?;
        format!("{scheme}://{authority}{directory}/{location}")
    };
    target.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_each_difference_and_quotes_nothing() {
        let url = Uri::from_static("http://billing/hunter2");
        for (location, expected) in [
            ("/hunter2/", "differs by a trailing slash. Redirects"),
            ("hunter2/", "differs by a trailing slash. Redirects"),
            ("https://BILLING:443/hunter2", "differs by its scheme. Redirects"),
            ("//www.billing:8080/hunter2", "differs by its host and its port. Redirects"),
            ("?hunter2", "differs by its query. Redirects"),
            ("/login?next=http://billing/hunter2", "differs by its path and its query. Redirects"),
            ("http://billing:80/hunter2", "to the same URL"),
            ("not a URL", ". Redirects are not followed"),
        ] {
            let text = explain(&url, Some(location));
            assert!(text.contains(expected), "{location}: {text}");
            assert!(!text.contains("hunter2") && !text.contains("billing"), "{text}");
        }
    }
}
