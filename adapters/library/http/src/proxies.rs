//! Chooses the proxy for a URL from the conventional environment variables.
//!
//! Invariant: a loopback or link-local URL is never proxied. It would name the proxy's machine, and
//! may carry a token without TLS.

use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::net::IpAddr;

/// Whether the URL's host is `localhost` or a loopback address.
pub fn is_loopback(url: &Uri) -> bool {
    url.host().is_some_and(|host| {
        let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host.eq_ignore_ascii_case("localhost")
            || address.is_ok_and(|address| address.to_canonical().is_loopback())
    })
}

#[derive(Debug)]
pub(crate) struct Proxies {
    matcher: Matcher,
    /// URLs that go direct whatever the matcher says.
    pub(crate) exempt: fn(&Uri) -> bool,
}

impl Proxies {
    /// Reads each variable in upper case, then in lower case. An empty value counts as unset.
    pub(crate) fn read(lookup: impl Fn(&str) -> Option<String>) -> Self {
        let read = |name: &str| {
            let values = [lookup(name), lookup(&name.to_lowercase())];
            values.into_iter().flatten().find(|value| !value.is_empty()).unwrap_or_default()
        };

        let proxy = |variable: &str| {
            let value = read(variable);
            if value.is_empty() || is_supported(&value) {
                return value;
            }
            tracing::warn!(
                variable,
                "ignoring the proxy variable; expected http[s]://[USER:PASSWORD@]HOST[:PORT]"
            );
            String::new()
        };

        let excluded = read("NO_PROXY");
        // The matcher applies `*` to host names only, not to IP addresses.
        let everything = excluded.split(',').any(|entry| entry.trim() == "*");
        Self {
            matcher: Matcher::builder()
                .http(proxy("HTTP_PROXY"))
                .https(proxy("HTTPS_PROXY"))
                .no(excluded)
                .build_lossy(),
            exempt: if everything { |_| true } else { is_local },
        }
    }

    pub(crate) fn select(&self, url: &Uri) -> Option<Intercept> {
        self.matcher.intercept(url).filter(|_| !(self.exempt)(url))
    }
}

fn is_local(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    is_loopback(url)
        || match host.parse() {
            Ok(IpAddr::V4(address)) => address.is_link_local(),
            Ok(IpAddr::V6(address)) => address.is_unicast_link_local(),
            Err(_) => false,
        }
}

/// The matcher splits at the first `@`, so a second one would leave part of the password in the
/// proxy's address.
fn is_supported(proxy: &str) -> bool {
    let parsed = proxy.parse::<Uri>();
    proxy.matches('@').count() < 2
        && parsed.is_ok_and(|url| {
            url.host().is_some()
                && !url.path().contains('@')
                && matches!(url.scheme_str(), None | Some("http" | "https"))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_proxy_by_scheme_and_exclusions() {
        let both =
            "HTTPS_PROXY=http://secure:1 HTTP_PROXY=plain:2 no_proxy=.corp.test,192.0.2.0/24";

        for (variables, url, expected) in [
            ("", "https://a.test", None),
            (both, "https://a.test", Some("secure")),
            (both, "http://a.test", Some("plain")),
            (both, "https://a.corp.test", None),
            (both, "https://acorp.test", Some("secure")),
            (both, "https://192.0.2.7", None),
            (both, "http://LOCALHOST:8085", None),
            (both, "https://127.0.0.2", None),
            (both, "http://[::1]:4318", None),
            (both, "http://169.254.1.1", None),
            ("HTTPS_PROXY=p:1", "http://a.test", None),
            ("HTTPS_PROXY= https_proxy=p:1", "https://a.test", Some("p")),
            ("HTTPS_PROXY=p:1 https_proxy=q:1", "https://a.test", Some("p")),
            ("HTTPS_PROXY=p:1 NO_PROXY=*", "https://192.0.2.7", None),
            ("HTTPS_PROXY=socks5://p:1", "https://a.test", None),
            ("HTTPS_PROXY=http://u:a@b@p:1", "https://a.test", None),
        ] {
            let proxies = Proxies::read(|name| {
                let mut pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
                pairs.find(|pair| pair.0 == name).map(|pair| pair.1.to_owned())
            });
            let proxy = proxies.select(&url.parse().unwrap());
            let host = proxy.as_ref().and_then(|proxy| proxy.uri().host());
            assert_eq!(host, expected, "{variables} {url}");
        }
    }
}
