//! Tokens for SASL `OAUTHBEARER`.
//!
//! librdkafka requests a token when a client is created, after 80% of a token's lifetime, and ten
//! seconds after a failure. A thread per client serves those requests from the SASL queue. The
//! wrapper's `generate_oauth_token` hook cannot pass SASL extensions, runs only while the client is
//! polled, and would delay delivery reports.
//!
//! Invariant: a slow token provider blocks only that thread, and no error contains a token or a
//! secret.

mod aws_chain;
mod aws_context;
mod msk;
mod oauth;
mod request;

pub use msk::MskIam;
pub use oauth::ClientCredentials;
pub(crate) use request::Token;

use crate::ffi::sasl;
use crate::security::Security;
use domain_core::failure::{Cause, Certainty, Failure, FailureClass};
use rdkafka::client::{Client, ClientContext};
use rdkafka::error::{KafkaError, KafkaResult};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

/// How often the SASL queue is polled. Blocking on it would keep a dropped client open.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The limit for obtaining a token, which may take several requests.
const FETCH_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) enum Provider {
    OAuth(ClientCredentials),
    Msk(MskIam),
}

/// A provider and its latest token, shared by the clients of one login.
#[derive(Debug)]
pub(crate) struct TokenSource {
    provider: Provider,
    /// Locked during a fetch, so that concurrent clients cause one request.
    cached: Mutex<Option<Token>>,
    /// Why the latest request of a client for a token failed, if it did.
    error: Mutex<Option<Failure>>,
}

impl Security {
    /// Supplies the client inside `owner` with tokens until `owner` is dropped. Call it for every
    /// client created from [`crate::client_config`]; it does
    /// nothing for logins without tokens.
    ///
    /// # Errors
    /// The refresh thread could not be started.
    pub fn supply_tokens<T, C>(
        &self,
        owner: &Arc<T>,
        client: fn(&T) -> &Client<C>,
    ) -> KafkaResult<()>
    where
        T: Send + Sync + 'static,
        C: ClientContext + 'static,
    {
        let Some(source) = self.token_source().cloned() else {
            return Ok(());
        };

        let owner = Arc::downgrade(owner);
        let refresh = move || {
            let poll = || owner.upgrade().map(|owner| sasl::take_token_request(client(&owner)));
            while let Some(requested) = poll() {
                if !requested {
                    std::thread::park_timeout(POLL_INTERVAL);
                    continue;
                }

                let token = source.token(wall_clock(), Provider::fetch);
                let Some(owner) = owner.upgrade() else { return };
                let error = match token {
                    Ok(token) => sasl::set_token(client(&owner), &token).err().map(no_token),
                    Err(reason) => Some(source.provider.failure(reason)),
                };
                if let Some(error) = &error {
                    sasl::set_token_failure(client(&owner), &error.reason);
                }
                *source.error.lock().unwrap_or_else(PoisonError::into_inner) = error;
            }
        };

        match std::thread::Builder::new().name("kafka-token".to_owned()).spawn(refresh) {
            Ok(_) => Ok(()),
            Err(error) => Err(KafkaError::ClientCreation(format!(
                "cannot start the token refresh thread: {error}"
            ))),
        }
    }

    /// Why this login has no valid token. librdkafka reports that only once; afterwards requests
    /// just time out.
    pub fn token_failure(&self) -> Option<Failure> {
        self.token_source()?.error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether both get their tokens in the same way, or neither uses any.
    pub(crate) fn has_same_tokens(&self, other: &Self) -> bool {
        match [self, other].map(|login| login.token_source().map(|source| &source.provider)) {
            [None, None] => true,
            [Some(Provider::OAuth(one)), Some(Provider::OAuth(other))] => {
                one.settings() == other.settings()
            }
            [Some(Provider::Msk(one)), Some(Provider::Msk(other))] => {
                one.settings() == other.settings()
            }
            _ => false,
        }
    }

    fn token_source(&self) -> Option<&Arc<TokenSource>> {
        match self {
            // Despite its name, this variant holds every kind of TLS login.
            Self::Scram(credentials) => credentials.0.token_source(),
            Self::Plaintext => None,
        }
    }
}

impl TokenSource {
    pub(crate) fn new(provider: Provider) -> Arc<Self> {
        Arc::new(Self { provider, cached: Mutex::default(), error: Mutex::default() })
    }

    /// Reuses a token for half its lifetime, and until it expires while the provider fails.
    fn token(
        &self,
        now: SystemTime,
        fetch: impl FnOnce(&Provider) -> Result<Token, String>,
    ) -> Result<Token, String> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(token) = cached.as_ref().filter(|token| now < token.issued + token.lifetime / 2)
        {
            return Ok(token.clone());
        }

        match (fetch(&self.provider), &*cached) {
            (Ok(token), _) => Ok(cached.insert(token).clone()),
            // The failed fetch may have taken all of its time.
            (Err(error), Some(token)) if now + FETCH_TIMEOUT < token.issued + token.lifetime => {
                tracing::warn!(
                    error,
                    "Kafka token refresh failed and will be retried; the current token is still valid"
                );
                Ok(token.clone())
            }
            (Err(error), _) => Err(error),
        }
    }
}

impl Provider {
    /// The failure for an error of [`Self::fetch`]. That of an OAuth request has a diagnosis.
    fn failure(&self, reason: String) -> Failure {
        match self {
            Self::OAuth(_) => no_token(reason).caused_by(Cause::Connection),
            Self::Msk(_) => no_token(reason),
        }
    }

    fn fetch(&self) -> Result<Token, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("cannot start the token request: {error}"))?;
        let fetch = async {
            match self {
                Self::OAuth(credentials) => credentials.fetch(wall_clock()).await,
                Self::Msk(iam) => iam.fetch(&aws_context::from_environment(), wall_clock()).await,
            }
        };
        let result = runtime.block_on(async { tokio::time::timeout(FETCH_TIMEOUT, fetch).await });

        // Dropping the runtime would wait for a stuck DNS lookup.
        runtime.shutdown_background();
        result.unwrap_or_else(|_| Err(format!("no token was obtained within {FETCH_TIMEOUT:?}")))
    }
}

fn no_token(reason: String) -> Failure {
    Failure::new(Certainty::NotAccepted, FailureClass::AuthenticationFailed, reason)
}

#[expect(clippy::disallowed_methods, reason = "tokens expire by the wall clock")]
fn wall_clock() -> SystemTime {
    SystemTime::now()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::UNIX_EPOCH;

    #[test]
    fn caches_tokens_and_outlasts_a_provider_outage() {
        let source = TokenSource::new(Provider::Msk(MskIam::new("eu-west-1").unwrap()));
        let at = |minute| UNIX_EPOCH + Duration::from_mins(minute);

        #[derive(Clone, Copy, PartialEq, Eq)]
        enum Issuer {
            Up,
            Down,
        }

        let issued = |minute, issuer: Issuer| {
            let available = issuer == Issuer::Up;
            let token = Token {
                value: "token".into(),
                issued: at(minute),
                lifetime: Duration::from_mins(60),
                extensions: Vec::new(),
            };
            let fetch = |_: &Provider| available.then_some(token).ok_or("down".to_owned());
            source.token(at(minute), fetch).map(|token| token.issued)
        };
        assert_eq!(issued(0, Issuer::Up), Ok(at(0)));
        assert_eq!(issued(29, Issuer::Up), Ok(at(0)));
        assert_eq!(issued(48, Issuer::Up), Ok(at(48)));
        assert_eq!(issued(100, Issuer::Down), Ok(at(48)));
        assert_eq!(issued(108, Issuer::Down), Err("down".to_owned()));
        assert_eq!(issued(109, Issuer::Up), Ok(at(109)));
    }
}
