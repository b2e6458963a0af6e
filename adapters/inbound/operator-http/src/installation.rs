//! The deployment's name and broker from the profile, for the console and the status route.

use axum::{Extension, Router};

/// A deployment's name and its kind of broker.
#[doc(hidden)]
#[derive(Debug, Clone)]
pub struct Installation {
    pub(crate) environment: Option<String>,
    /// The subject of a sentence, such as `Kafka`.
    pub(crate) broker: &'static str,
}

impl Installation {
    /// `environment` is a name such as `staging`. Anyone who can reach the sign-in page sees it.
    pub fn new(environment: Option<&str>, broker: &'static str) -> Self {
        Self { environment: environment.map(str::to_owned), broker }
    }

    /// Replaces the broker's name.
    #[must_use]
    pub fn with_broker(self, broker: &'static str) -> Self {
        Self { broker, ..self }
    }

    /// Makes the installation available to these routes.
    pub fn describe(self, routes: Router) -> Router {
        routes.layer(Extension(self))
    }
}

impl Default for Installation {
    fn default() -> Self {
        Self::new(None, "The broker")
    }
}
