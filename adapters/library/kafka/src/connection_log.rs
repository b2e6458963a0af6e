//! Reads from a client's log why its connections failed.
//!
//! A request reports only that no broker was usable, and librdkafka's error callback omits
//! disconnects and repeated errors. Its `broker` debug log has every attempt.

use crate::classify::provider_refusal;
use crate::connection::Connection;
use domain_core::diagnosis::{Diagnosis, Service, Step};
use domain_core::failure::{Cause, Certainty, Failure, FailureClass};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The errors of a request for which no connection was open.
const UNCONNECTED: [Code; 3] = [Code::BrokerTransportFailure, Code::AllBrokersDown, Code::Resolve];
/// The errors of a request that got no answer in time. librdkafka retries a request after a
/// disconnect, so it can also time out for lack of a connection.
const TIMED_OUT: [Code; 2] = [Code::OperationTimedOut, Code::TimedOutQueue];
/// A broker that needs a login ends a connection without one at its first request, within this time.
const FIRST_REQUEST: Duration = Duration::from_secs(2);
/// How long the thread that reads the log may lag behind a request's error.
const LOG_DELAY: Duration = Duration::from_secs(2);
/// A TLS record starts with its type, and then the protocol's version.
const TLS_ALERT: u8 = 0x15;
const TLS_HANDSHAKE: u8 = 0x16;
const TLS_MAJOR_VERSION: u8 = 0x03;

/// The failed connections of one client.
#[derive(Debug)]
pub struct ConnectionLog {
    /// The configured bootstrap servers. Any other address was *advertised* by the cluster.
    listed: Vec<String>,
    has_sasl_login: bool,
    state: Mutex<State>,
    /// Notified when a listener turns out to be a controller's.
    controller_found: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The IP address that the client dialled last, by broker address.
    dialled: BTreeMap<String, String>,
    /// By broker address and IP address. A name such as `localhost` has several of those, which
    /// the client tries in turn.
    failures: BTreeMap<(String, String), Diagnosis>,
    /// The addresses whose latest connection ended as if it needed a login.
    suspects: BTreeSet<String>,
    /// When each open connection was established, by the librdkafka thread that owns it. Several
    /// connections can have the same address.
    established: BTreeMap<String, Instant>,
}

impl ConnectionLog {
    /// Prepares the log of a client that is about to be created from `config`.
    pub(crate) fn new(connection: &Connection, config: &mut ClientConfig) -> Self {
        config.set("debug", "broker").set_log_level(RDKafkaLogLevel::Debug);
        let protocol = config.get("security.protocol").unwrap_or_default();
        let has_sasl_login = protocol.to_ascii_lowercase().starts_with("sasl");
        let listed = connection.brokers.clone();
        Self { listed, has_sasl_login, state: Mutex::default(), controller_found: Condvar::new() }
    }

    /// Updates the failures from one line of librdkafka's log.
    pub(crate) fn record(&self, level: RDKafkaLogLevel, facility: &str, line: &str) {
        // Only debug lines count, because a failure may be logged again at a higher level.
        if !matches!(level, RDKafkaLogLevel::Debug) {
            return;
        }

        // A coordinator's connection may have lost its address by the time it closes.
        let mut state = self.state();
        if let ("STATE", Some((thread, change))) = (facility, line.split_once("]: ")) {
            if change.ends_with("-> UP") {
                // A connection that has renewed its login is still the same one.
                state.established.entry(thread.to_owned()).or_insert_with(Instant::now);
            } else if change.ends_with("-> DOWN") {
                state.established.remove(thread);
            }
        }

        let Some((address, text)) = split_line(line) else { return };
        match facility {
            "CONNECT" => {
                let target = text.strip_prefix("Connecting to ip");
                if let Some(ip) = target.and_then(|target| target.split(' ').next()) {
                    state.dialled.insert(address.to_owned(), ip.to_owned());
                }
            }
            // A connection clears its address's failures, except those of the login: a broker that
            // needs one accepts the connection first, and then ends it.
            "STATE" if text.ends_with("-> UP") => state
                .failures
                .retain(|(other, _), failure| other != address || failure.step() == Step::Login),
            // A controller accepts the connection, but its API versions do not include Metadata.
            "UNSUPPORTED" if text.starts_with("Failing Metadata") => {
                let cause = "the listener does not support Metadata requests";
                let diagnosis =
                    Diagnosis::new(Service::KafkaController, Step::Protocol, address, cause);
                let ip = state.dialled.get(address).cloned().unwrap_or_default();
                state.failures.insert((address.to_owned(), ip), diagnosis);
                self.controller_found.notify_all();

                // The connection stays open, but it cannot explain a timeout as a slow answer.
                if let Some((thread, _)) = line.split_once("]: ") {
                    state.established.remove(thread);
                }
            }
            "FAIL" => {
                // An established connection has ended, so the earlier failures are outdated.
                if phase(text) == "UP" {
                    state.failures.clear();
                }

                // An immediate disconnect suggests a missing login, but only if it repeats, because
                // a broker that crashes just after the client has connected causes one too.
                let diagnosis = if !self.has_sasl_login && is_dropped_at_once(text) {
                    let is_repeated = !state.suspects.insert(address.to_owned());
                    let cause = "the broker closed the connection, and may require a login";
                    is_repeated.then(|| self.diagnosis(Step::Login, address, cause))
                } else {
                    state.suspects.remove(address);
                    failed_step(text).map(|step| self.diagnosis(step, address, cause(text)))
                };

                if let Some(diagnosis) = diagnosis {
                    let ip = state.dialled.remove(address).unwrap_or_default();
                    state.failures.insert((address.to_owned(), ip), diagnosis);
                }
            }
            _ => {}
        }
    }

    /// Why a request failed with this error, if that was for lack of a connection.
    pub fn diagnose(&self, error: &impl Display) -> Option<Failure> {
        let error = error.to_string();
        let is_one_of = |codes: &[Code]| codes.iter().any(|code| error.contains(&code.to_string()));
        let is_unconnected =
            is_one_of(&UNCONNECTED) || (is_one_of(&TIMED_OUT) && !self.has_lasting_connection());

        let failure = self.failure()?;
        let is_unsupported =
            failure.service() == Service::KafkaController && is_one_of(&[Code::UnsupportedFeature]);
        let reason = (is_unconnected || is_unsupported).then(|| failure.to_string())?;
        let failure = Failure::new(Certainty::NotAccepted, FailureClass::BrokerUnavailable, reason);
        Some(failure.caused_by(Cause::Connection))
    }

    /// Like [`Self::diagnose`], for a client whose log another thread reads. A controller fails a
    /// request at once, so this blocks until the line that explains it has arrived.
    pub fn await_diagnosis(&self, error: &impl Display) -> Option<Failure> {
        if error.to_string().contains(&Code::UnsupportedFeature.to_string()) {
            let is_unexplained = |state: &mut State| {
                state.failures.values().all(|failure| failure.service() != Service::KafkaController)
            };
            drop(self.controller_found.wait_timeout_while(self.state(), LOG_DELAY, is_unexplained));
        }
        self.diagnose(error)
    }

    /// Adds a failed connection to the reason for a record's timeout. Other brokers may be usable.
    pub fn explain_timeout(&self, reason: &str) -> String {
        self.failure().map_or_else(|| reason.to_owned(), |failure| format!("{reason}; {failure}"))
    }

    /// The authentication, TLS or authorization failure that a client-level error indicates, if
    /// any. A rejected handshake or login gets a diagnosis as its reason.
    pub fn refusal(&self, code: Code, message: &str) -> Option<Failure> {
        let refusal = provider_refusal(code, message)?;
        let step = match refusal.class {
            FailureClass::TlsFailed => Step::Tls,
            FailureClass::AuthenticationFailed => Step::Login,
            _ => return Some(refusal),
        };

        let Some((address, text)) = split_line(message) else { return Some(refusal) };
        let reason = self.diagnosis(step, address, cause(text)).to_string();
        Some(Failure::new(refusal.certainty, refusal.class, reason).caused_by(Cause::Connection))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a connection has outlasted its first request. A timeout then means a slow broker.
    fn has_lasting_connection(&self) -> bool {
        self.state().established.values().any(|since| since.elapsed() >= FIRST_REQUEST)
    }

    /// The failure that got furthest; steps are ordered as a connection takes them. A failure at an
    /// advertised address ranks highest, because the client learned that address from an answer.
    pub fn failure(&self) -> Option<Diagnosis> {
        let state = self.state();
        let failures = state.failures.values();
        failures.max_by_key(|failure| (failure.is_advertised(), failure.step())).cloned()
    }

    fn diagnosis(&self, step: Step, address: &str, cause: &str) -> Diagnosis {
        let normal = |address: &str| address.replace(['[', ']'], "").to_ascii_lowercase();
        let is_listed = self.listed.iter().any(|listed| normal(listed) == normal(address));
        Diagnosis::new(Service::Kafka, step, address, cause).advertised(!is_listed)
    }
}

/// Splits `[thrd:THREAD]: ssl://HOST:PORT/ID: TEXT` into the address and the text. A coordinator's
/// lines have `GroupCoordinator: HOST:PORT: TEXT`, if they have an address at all.
fn split_line(line: &str) -> Option<(&str, &str)> {
    let line = line
        .strip_prefix("[thrd:")
        .map_or(Some(line), |rest| rest.split_once("]: ").map(|(_, line)| line))?;

    let (mut name, mut text) = line.split_once(": ")?;
    if name.starts_with("GroupCoordinator") {
        (name, text) = text.split_once(": ")?;
    }

    let address = name.rsplit("://").next()?.split('/').next()?;
    let (host, port) = address.rsplit_once(':')?;
    (!host.contains(' ') && port.parse::<u16>().is_ok()).then_some((address, text))
}

/// The connection's state, from the `(after 3ms in state CONNECT)` of a failure.
fn phase(text: &str) -> &str {
    let state = text.rsplit_once("ms in state ").map_or("", |(_, state)| state);
    state.split([')', ',']).next().unwrap_or_default()
}

/// Whether the broker ended a connection just after it was established. A read or a write may be
/// the first to notice.
fn is_dropped_at_once(text: &str) -> bool {
    let after = text.rsplit_once("(after ").and_then(|(_, rest)| rest.split_once("ms in state "));
    let millis = after.and_then(|(millis, _)| millis.parse::<u64>().ok());
    ["Disconnected", "Send failed", "Receive failed"].iter().any(|start| text.starts_with(start))
        && text.contains("(_TRANSPORT)")
        && phase(text) == "UP"
        && millis.is_some_and(|millis| Duration::from_millis(millis) < FIRST_REQUEST)
}

/// The step at which a connection failed; `None` if the client closed it, or it had been working.
fn failed_step(text: &str) -> Option<Step> {
    match phase(text) {
        _ if text.contains("(_DESTROY") => None,
        _ if text.starts_with("Failed to resolve") => Some(Step::NameLookup),
        "TRY_CONNECT" | "CONNECT" => Some(Step::Connection),
        "SSL_HANDSHAKE" => Some(Step::Tls),
        "APIVERSION_QUERY" => Some(Step::Protocol),
        "AUTH_LEGACY" | "AUTH_HANDSHAKE" | "AUTH_REQ" => Some(Step::Login),
        _ => None,
    }
}

/// librdkafka's reason, without timings or advice about properties that cannot be configured here.
fn cause(text: &str) -> &str {
    let text = text.rsplit_once(" (after ").map_or(text, |(text, _)| text);

    if let Some((_, size)) = text.split_once("Invalid response size ") {
        // The size is the first four bytes of the answer.
        let size = size.split(' ').next().and_then(|size| size.parse().ok());
        return match size.map(i32::to_be_bytes) {
            Some([b'H', b'T', b'T', b'P']) => "the server answered in HTTP",
            Some([TLS_ALERT | TLS_HANDSHAKE, TLS_MAJOR_VERSION, ..]) => {
                "the server answered in TLS"
            }
            _ => "the server answered in another protocol",
        };
    }

    if let Some((_, reason)) = text.split_once("SSL routines::") {
        reason.split([':', ',']).next().unwrap_or(reason)
    } else if text.starts_with("Disconnected") {
        "the server closed the connection"
    } else if text.starts_with("Connection setup timed out") || text.contains("Local: Timed out") {
        "timed out"
    } else if ["Connect to", "Failed to connect", "Failed to resolve"]
        .iter()
        .any(|start| text.starts_with(start))
    {
        text.rsplit(": ").next().unwrap_or(text)
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "[thrd:localhost:9092/bootstrap]: localhost:9092/bootstrap";
    const REFUSED: &str = "Connect to ipv6#[::1]:9092 failed: Connection refused \
                           (after 0ms in state CONNECT) (_TRANSPORT)";
    const UP: (&str, &str) = ("STATE", "Broker changed state APIVERSION_QUERY -> UP");
    const DOWN: (&str, &str) = ("STATE", "Broker changed state UP -> DOWN");
    const CLOSED: (&str, &str) = (
        "FAIL",
        "Disconnected: connection closed by peer: receive 0 after POLLIN \
         (after 3ms in state UP) (_TRANSPORT)",
    );

    fn log_of(lines: &[(&str, &str)]) -> ConnectionLog {
        let connection = Connection::plaintext(&["LOCALHOST:9092"]);
        let log = ConnectionLog::new(&connection, &mut ClientConfig::new());
        for (facility, text) in lines {
            log.record(RDKafkaLogLevel::Debug, facility, &format!("{NAME}: {text}"));
        }
        log
    }

    #[test]
    fn prefers_the_ip_address_that_got_furthest() {
        let http = "Receive failed: Invalid response size 1213486160 (0..100000000): increase \
                    receive.message.max.bytes (after 1ms in state APIVERSION_QUERY) (_BAD_MSG)";
        let log = log_of(&[
            ("CONNECT", "Connecting to ipv4#127.0.0.1:9092 (plaintext) with socket 9"),
            ("FAIL", http),
            ("CONNECT", "Connecting to ipv6#[::1]:9092 (plaintext) with socket 9"),
            ("FAIL", REFUSED),
        ]);

        let reason = log.diagnose(&Code::BrokerTransportFailure).expect("a diagnosis").reason;
        assert!(
            reason.contains("(address localhost:9092: the server answered in HTTP)"),
            "{reason}"
        );
    }

    #[test]
    fn suspects_a_missing_login_only_if_the_disconnect_repeats() {
        let step = |lines: &[_]| log_of(lines).failure().map(|failure| failure.step());

        assert_eq!(step(&[UP, CLOSED]), None);
        assert_eq!(step(&[UP, CLOSED, ("FAIL", REFUSED)]), Some(Step::Connection));
        assert_eq!(step(&[UP, CLOSED, UP, CLOSED, UP]), Some(Step::Login));
    }

    #[test]
    fn a_disconnect_counts_also_if_a_write_notices_it() {
        let broken = ("FAIL", "Send failed: Broken pipe (after 0ms in state UP) (_TRANSPORT)");

        for lines in [[UP, CLOSED, UP, broken], [UP, broken, UP, CLOSED]] {
            assert_eq!(log_of(&lines).failure().map(|failure| failure.step()), Some(Step::Login));
        }
    }

    #[test]
    fn diagnoses_a_timeout_while_the_broker_keeps_disconnecting() {
        let lines = [UP, CLOSED, DOWN, UP, CLOSED, DOWN, UP];

        // The request may time out between two connections, or during one.
        for lines in [&lines[..6], &lines] {
            for code in [Code::OperationTimedOut, Code::TimedOutQueue] {
                let reason = log_of(lines).diagnose(&code).expect("a diagnosis").reason;
                assert!(reason.contains("may require a login"), "{reason}");
            }
        }
    }

    #[test]
    fn blames_no_connection_for_the_slow_answer_of_another_broker() {
        let log = log_of(&[("FAIL", REFUSED)]);
        let other = |(facility, text)| {
            let line = format!("[thrd:other:9092/2]: other:9092/2: {text}");
            log.record(RDKafkaLogLevel::Debug, facility, &line);
        };

        other(UP);
        log.state().established.values_mut().for_each(|at| *at -= FIRST_REQUEST);
        assert_eq!(log.diagnose(&Code::OperationTimedOut), None);

        other(DOWN);
        assert!(log.diagnose(&Code::OperationTimedOut).is_some());
    }

    #[test]
    fn blames_no_connection_after_a_recovery() {
        let recovered = log_of(&[("FAIL", REFUSED), UP]);
        assert_eq!(recovered.diagnose(&Code::BrokerTransportFailure), None);
        assert_eq!(recovered.explain_timeout("timed out"), "timed out");
    }

    #[test]
    fn diagnoses_a_controller_whose_log_line_follows_the_error() {
        let log = log_of(&[UP]);
        std::thread::scope(|scope| {
            let diagnosis = scope.spawn(|| log.await_diagnosis(&Code::UnsupportedFeature));
            std::thread::park_timeout(Duration::from_millis(50));
            let line = format!("{NAME}: Failing MetadataResponse (25 bytes) with CorrId 0");
            log.record(RDKafkaLogLevel::Debug, "UNSUPPORTED", &line);

            let reason = diagnosis.join().expect("no panic").expect("a diagnosis").reason;
            assert!(reason.contains("a KRaft controller's"), "{reason}");
        });
    }
}
