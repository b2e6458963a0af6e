//! An HTTP API as a component in the tests of silent network outages. Each request's token is
//! signed with a new key, so the API must fetch the issuer's keys through the proxy that the test
//! interrupts.

use super::http::Api;
use super::issuer::{self, MockIssuer};
use super::scenario::Component;
use super::sessions;
use super::site::{Site, unused_address};
use crate::app::Serving;
use countersign_sessions::{Authenticator, Issuer, KeySource, Server};
use std::collections::BTreeMap;
use testkit::authority::Authority;
use tokio::task::JoinSet;

pub(super) struct TokenApi {
    host: Host,
    api: Api,
    issuer: MockIssuer,
    latest_token: String,
    /// The requests in flight. Each returns whether its token was accepted.
    requests: JoinSet<bool>,
}

enum Host {
    Serve(Serving),
    Library(Server),
}

impl TokenApi {
    /// The operator API of a `countersign serve` process.
    pub(super) fn of_operators(site: &Site) -> Self {
        let ca = Authority::create("issuer CA");
        site.write("ca.pem", &ca.pem);
        let issuer = MockIssuer::start(Some(&ca));
        site.proxy.redirect(issuer.address);

        site.publish_contracts();
        let address = unused_address();
        let table = format!(
            "[operators]\nlisten = '{address}'\nissuer = '{}'\nkeys = 'https://localhost:{}/keys'\n\
             roles.viewer.permissions = ['outbox:read']\n[kafka]",
            issuer::NAME,
            site.proxy.address.port()
        );
        site.app.edit("[kafka]", &table);

        let serving = site.app.serve_with("countersign.toml", &[("SSL_CERT_FILE", "ca.pem")]);
        Self::new(Host::Serve(serving), Api::Operators(address), issuer)
    }

    /// The API of the `countersign_sessions` library, in the test's process.
    pub(super) async fn of_sessions(site: &Site) -> Self {
        let issuer = MockIssuer::start(None);
        site.proxy.redirect(issuer.address);
        let authenticator = Authenticator::trusting(Issuer {
            name: issuer::NAME.to_owned(),
            audience: issuer::AUDIENCE.to_owned(),
            roles_claim: "roles".to_owned(),
            keys: KeySource::Url(format!("http://{}/keys", site.proxy.address)),
            roles: BTreeMap::new(),
        });

        let address = unused_address();
        let server = sessions::service(site).listen(address, authenticator).await;
        Self::new(Host::Library(server.unwrap()), Api::Sessions(address), issuer)
    }

    fn new(host: Host, api: Api, issuer: MockIssuer) -> Self {
        Self { host, api, latest_token: issuer.rotate(), issuer, requests: JoinSet::new() }
    }
}

impl Component for TokenApi {
    async fn submit(&mut self, _: &Site) {
        self.latest_token = self.issuer.rotate();
        self.requests.spawn(self.api.accepts(self.latest_token.clone()));
    }

    /// Earlier requests may have been rejected, but each must have been answered.
    async fn has_caught_up(&mut self, _: &Site) -> bool {
        while self.requests.try_join_next().is_some() {}
        self.requests.is_empty() && self.api.accepts(self.latest_token.clone()).await
    }

    async fn stop(self) {
        match self.host {
            Host::Serve(serving) => assert_eq!(serving.stop().await, Some(0)),
            Host::Library(server) => drop(server),
        }
    }
}
