//! Explains a failed connection to another service: the step, the address and the usual remedy.
//!
//! Classes, codes and advice come from fields. A health finding can also quote a diagnosis from a
//! stored error, where only the text remains. Its address and the client library's cause are
//! therefore in one parenthesis, which [`without_addresses`] removes.
//!
//! Invariant: a remedy contains no address, and callers pass no credentials, path or query.

use std::fmt;

// A diagnosis reads `the connection to Kafka failed (address HOST:PORT: CAUSE). REMEDY`. These two
// fragments mark the start of its parenthesis, for both writing and parsing.
const FAILED: &str = " failed";
const ADDRESS: &str = " (address ";
/// Leaves room for the remedy in a [`Failure`](crate::failure::Failure)'s reason.
const MAXIMUM_CAUSE: usize = 200;

/// The steps of connecting, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    NameLookup,
    Connection,
    Tls,
    Protocol,
    Login,
}

impl Step {
    /// The step of the first diagnosis that a finding quotes, so that the log repeats no step.
    pub fn named_in(text: &str) -> Option<Self> {
        let (before, _) = text.split_once(&format!("{FAILED}{ADDRESS}"))?;
        let steps = [Self::NameLookup, Self::Connection, Self::Tls, Self::Protocol, Self::Login];
        // Earlier text may contain a phrase too, so take the one nearest to the parenthesis.
        let found = steps.into_iter().filter_map(|step| Some((before.rfind(step.phrase())?, step)));
        found.max().map(|(_, step)| step)
    }

    fn phrase(self) -> &'static str {
        match self {
            Self::NameLookup => "the name lookup for",
            Self::Connection => "the connection to",
            Self::Tls => "the TLS handshake with",
            Self::Protocol => "the protocol exchange with",
            Self::Login => "the login to",
        }
    }
}

/// The other end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Kafka,
    /// A KRaft controller's listener, which was mistaken for a broker's.
    KafkaController,
    Nats,
    Registry,
    KafkaConnect,
    TokenIssuer,
    Webhook,
}

impl Service {
    fn name(self) -> &'static str {
        match self {
            Self::Kafka | Self::KafkaController => "Kafka",
            Self::Nats => "NATS",
            Self::Registry => "the schema registry",
            Self::KafkaConnect => "Kafka Connect",
            Self::TokenIssuer => "the token issuer",
            Self::Webhook => "the receiver",
        }
    }
}

/// Why a connection failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Diagnosis {
    service: Service,
    step: Step,
    address: String,
    cause: String,
    is_advertised: bool,
}

impl Diagnosis {
    /// `address` is `host:port`. `cause` is the client library's reason, and may be empty.
    pub fn new(service: Service, step: Step, address: &str, cause: &str) -> Self {
        let mut cause = printable(cause);
        cause.truncate(cause.floor_char_boundary(MAXIMUM_CAUSE));
        Self { service, step, address: printable(address), cause, is_advertised: false }
    }

    /// Marks an address that is not configured, but that a server has named.
    #[must_use]
    pub fn advertised(self, is_advertised: bool) -> Self {
        Self { is_advertised, ..self }
    }

    pub fn service(&self) -> Service {
        self.service
    }

    pub fn step(&self) -> Step {
        self.step
    }

    pub fn is_advertised(&self) -> bool {
        self.is_advertised
    }

    fn remedy(&self) -> &'static str {
        use Service::{Kafka, KafkaConnect, KafkaController, Nats, Registry, TokenIssuer, Webhook};
        use Step::{Connection, Login, NameLookup, Protocol, Tls};

        match (self.step, self.service) {
            (_, KafkaController) => {
                "The port is probably a KRaft controller's, which serves no clients. Use a broker's \
                 listener: in Kafka's sample configuration that is 9092, and the controller's is 9093"
            }
            (NameLookup | Connection | Protocol, Kafka) if self.is_advertised => {
                "A broker advertised this address. Check that the broker is running, and that its \
                 `advertised.listeners` has an address that this host can reach"
            }
            (NameLookup | Connection | Protocol, Nats) if self.is_advertised => {
                "A server advertised this address. Check that the server is running, and that its \
                 `client_advertise` is an address that this host can reach"
            }
            (NameLookup, _) => "Check the configured host name, and that this host can resolve it",
            (Connection, _) => {
                "Check that the server is running, and that this host can reach the configured \
                 host and port"
            }

            (Tls, Webhook) => {
                "Check that the port uses TLS, the subscription's `ca`, `certificate` and `key`, \
                 and the receiver's certificate"
            }
            (Tls, KafkaConnect | TokenIssuer) => {
                "Check that the port uses TLS, and that the system's CAs or SSL_CERT_FILE verify \
                 the server's certificate"
            }
            (Tls, Kafka | Nats | Registry) => {
                "Check that the port uses TLS, the configured CA and client certificate, and that \
                 the server's certificate names this address"
            }

            (Protocol, Kafka) => {
                "Check that the port is a Kafka listener. If it uses TLS, configure a login or a \
                 client certificate, which turns TLS on"
            }
            (Protocol, Nats) => {
                "Check that the port is the server's client port, and that `tls-first` matches its \
                 `handshake_first`"
            }
            (Protocol, _) => "Check the URL, including its scheme and port, and the server's log",

            (Login, Kafka) => "Check the SASL mechanism and the credentials",
            (Login, Nats) => "Check the user and password, token, NKey or credentials file",
            (Login, TokenIssuer) => "Check the client ID, its secret and its scopes",
            (Login, _) => "Check the credentials and their permissions",
        }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (step, service) = (self.step.phrase(), self.service.name());
        write!(f, "{step} {service}{FAILED}{ADDRESS}{}", self.address)?;
        if self.is_advertised {
            f.write_str(", advertised and not configured")?;
        }
        if !self.cause.is_empty() {
            write!(f, ": {}", self.cause)?;
        }
        write!(f, "). {}", self.remedy())
    }
}

impl std::error::Error for Diagnosis {}

/// Reduces each diagnosis in a text to its step and its remedy, even one that was truncated.
pub fn without_addresses(text: &str) -> String {
    let opening = format!("{FAILED}{ADDRESS}");
    let mut parts = text.split(&opening);
    let mut public = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        public.push_str(FAILED);
        public.push_str(part.split_once(')').map_or("", |(_, rest)| rest));
    }
    public
}

/// A server may have chosen the text, and a parenthesis would end the private part early.
fn printable(text: &str) -> String {
    text.replace('(', "[").replace(')', "]").replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_text_keeps_only_the_step_and_the_remedy() {
        let cause = "refused (os error 111) by\n10.0.0.7";
        let first = Diagnosis::new(Service::Kafka, Step::Connection, "[::1]:9092", cause);
        let second = Diagnosis::new(Service::Registry, Step::Login, "registry:8081", "");
        let text = format!("stalled (twice): {}; {second}", first.advertised(true));

        let private = "(address [::1]:9092, advertised and not configured: \
                       refused [os error 111] by 10.0.0.7)";
        assert!(text.contains(private), "{text}");
        assert_eq!(Step::named_in(&text), Some(Step::Connection));
        assert_eq!(
            without_addresses(&text),
            text.replace(&format!(" {private}"), "").replace(" (address registry:8081)", "")
        );

        let truncated = &text[..text.find("9092").expect("the port")];
        assert_eq!(without_addresses(truncated), "stalled (twice): the connection to Kafka failed");
    }

    #[test]
    fn other_text_has_no_step_and_stays_as_it_is() {
        let text = "the connection to the database failed (timeout)";
        assert_eq!(Step::named_in(text), None);
        assert_eq!(without_addresses(text), text);
    }
}
