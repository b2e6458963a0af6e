//! The deployment's name and broker from the profile, for the console and the status route.

use application_core::operator::ports::development::DevelopmentView;
use axum::{Extension, Router};
use std::path::Path;
use std::sync::Arc;

/// A deployment's name and its kind of broker.
#[derive(Debug, Clone)]
pub struct Installation {
    pub(crate) environment: Option<String>,
    /// The subject of a sentence, such as `Kafka`.
    pub(crate) broker: &'static str,
    /// Set for the console of `countersign dev`.
    pub(crate) development: Option<Arc<dyn DevelopmentView>>,
    /// The profile of `countersign dev`, whose console runs on the reader's own machine.
    pub(crate) profile: Option<String>,
}

impl Installation {
    /// `environment` is a name such as `staging`. Anyone who can reach the sign-in page sees it.
    pub fn new(environment: Option<&str>, broker: &'static str) -> Self {
        Self {
            environment: environment.map(str::to_owned),
            broker,
            development: None,
            profile: None,
        }
    }

    /// While the database is marked for development, the console asks for no tickets and shows
    /// payloads without an audit entry. The API does not change.
    #[must_use]
    pub fn for_development(self, view: Arc<dyn DevelopmentView>, profile: &Path) -> Self {
        let profile = std::path::absolute(profile).unwrap_or_else(|_| profile.to_owned());
        Self { development: Some(view), profile: Some(profile.display().to_string()), ..self }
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
