//! Tracks which query parameters of a connection URL were used, and warns about the others.
//!
//! Invariant: a parameter is either taken by the code that honours it or reported.
//! Warnings never contain a value.

/// Parameters of libpq that are not implemented, with the consequence or the alternative.
const UNSUPPORTED: &[(&[&str], &str)] = &[
    (
        &[
            "keepalives",
            "keepalives_idle",
            "keepalives_interval",
            "keepalives_count",
            "tcp_user_timeout",
        ],
        "dead connections are detected by transaction deadlines and server-side keepalives",
    ),
    (&["passfile"], "set PGPASSFILE instead"),
    (&["service"], "put the service's parameters in the URL"),
    (&["client_encoding"], "the encoding is always UTF8"),
    (&["load_balance_hosts"], "hosts are tried in order"),
    (&["requiressl", "ssl"], "use sslmode instead"),
    (&["sslpassword"], "provide an unencrypted sslkey"),
    (&["sslcrldir"], "use sslcrl instead"),
    (&["ssl_min_protocol_version", "ssl_max_protocol_version"], "TLS 1.2 and 1.3 are offered"),
    (
        &["gssencmode", "gsslib", "gssdelegation", "krbsrvname"],
        "GSSAPI is not supported; use TLS with a password or a client certificate",
    ),
];

/// Values of unimplemented parameters that ask for the behaviour that applies anyway.
const SATISFIED: &[(&str, &str)] = &[
    ("client_encoding", "UTF8"),
    ("gssencmode", "disable"),
    ("load_balance_hosts", "disable"),
    ("ssl_min_protocol_version", "TLSv1.2"),
    ("ssl_max_protocol_version", "TLSv1.3"),
    ("sslcertmode", "allow"),
    ("sslcompression", "0"),
    ("sslnegotiation", "postgres"),
    ("sslsni", "1"),
];

/// The parameters that have not been taken yet, and the warnings so far.
pub(super) struct Parameters {
    remaining: Vec<Parameter>,
    warnings: Vec<String>,
}

struct Parameter {
    name: String,
    value: String,
    /// Counted from 1.
    position: usize,
    /// An unescaped `&` or `?` turns the rest of a password into a parameter name.
    may_be_secret: bool,
}

impl Parameters {
    pub(super) fn new(url: &url::Url) -> Self {
        let mut after_secret = false;
        let parameters = url.query_pairs().zip(1..).map(|((name, value), position)| {
            let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c));
            let may_be_secret = after_secret || !is_word || value.is_empty() || value.contains('@');
            after_secret |= name.ends_with("password");

            // The spellings that sqlx and JDBC accept besides libpq's.
            let name = match &*name {
                "ssl-mode" => "sslmode",
                "ssl-root-cert" | "ssl-ca" => "sslrootcert",
                "ssl-cert" => "sslcert",
                "ssl-key" => "sslkey",
                "channelBinding" => "channel_binding",
                "requireAuth" => "require_auth",
                name => name,
            };
            Parameter { name: name.to_owned(), value: value.into_owned(), position, may_be_secret }
        });
        Self { remaining: parameters.collect(), warnings: Vec::new() }
    }

    /// Removes a parameter and returns its last value.
    pub(super) fn take(&mut self, name: &'static str) -> Option<String> {
        let mut pairs = self.take_all(|other| other == name);
        if pairs.len() > 1 {
            self.warn(name, "is repeated: only its last value is used");
        }
        pairs.pop().map(|(_, value)| value)
    }

    /// The last value of a parameter that stays to be reported; empty if it is absent.
    pub(super) fn peek(&self, name: &str) -> &str {
        let last = self.remaining.iter().rfind(|parameter| parameter.name == name);
        last.map_or("", |parameter| &parameter.value)
    }

    /// Removes the parameters with matching names and returns them in order.
    pub(super) fn take_all(&mut self, matches: impl Fn(&str) -> bool) -> Vec<(String, String)> {
        let taken = self.remaining.extract_if(.., |parameter| matches(&parameter.name));
        taken.map(|parameter| (parameter.name, parameter.value)).collect()
    }

    /// Records a warning once, however many hosts it applies to.
    pub(super) fn warn(&mut self, name: &str, problem: &str) {
        let warning = format!("URL parameter {name} {problem}");
        if !self.warnings.contains(&warning) {
            self.warnings.push(warning);
        }
    }

    /// All warnings, including one for each parameter that was not taken.
    pub(super) fn into_warnings(mut self) -> Vec<String> {
        for one in std::mem::take(&mut self.remaining) {
            let satisfied = SATISFIED.iter().find(|(name, _)| *name == one.name);
            if satisfied.is_some_and(|(_, value)| value.eq_ignore_ascii_case(&one.value)) {
                continue;
            }

            match UNSUPPORTED.iter().find(|(names, _)| names.contains(&one.name.as_str())) {
                Some((_, advice)) => self.warn(&one.name, &format!("is ignored: {advice}")),
                None if one.may_be_secret && satisfied.is_none() => self.warn(
                    &format!("number {}", one.position),
                    "is ignored: it is not supported; \
                     if it is part of a password, percent-encode the password",
                ),
                None => self.warn(
                    &one.name,
                    "is ignored: it is not supported; check its spelling or remove it",
                ),
            }
        }
        self.warnings
    }
}
