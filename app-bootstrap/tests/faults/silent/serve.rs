//! `countersign serve` in three configurations, each a `Component` of the outage tests: it must
//! deliver every event after a dependency has stopped answering. A `Site` is one test case's app,
//! with a proxy in front of that dependency, and `Billing` is a webhook receiver.

use super::http::Api;
use super::pools;
use super::records::{self, Records};
use super::scenario::Component;
use super::site::{Site, unused_address};
use crate::app::{Serving, eventually};
use serde_json::json;
use testkit::nats::Nats;
use testkit::service::billing::Billing;
use testkit::service::jetstream::guide_block;
use testkit::stream::Stream;

/// The limit of `serve`'s database connections, of which half are the relay's. It is so low that
/// the background jobs alone can occupy that half when the test measures the pools.
const MAX_CONNECTIONS: usize = 8;

/// [`APPEND_AND_SCHEDULE`] appends three events and schedules one.
const EVENTS_PER_ROUND: usize = 4;
const APPEND_AND_SCHEDULE: &str = r#"
    SELECT countersign.append('shop.order.placed', 'order-' || n,
                              '{"customer": "Ada", "total": "1", "lines": []}')
      FROM generate_series(1, 3) AS n;
    SELECT countersign.schedule(now() + interval '1 second', 'shop.order.placed', 'scheduled',
                                '{"customer": "Ada", "total": "1", "lines": []}')"#;

/// The relay, the scheduler, a webhook subscription and the operator API.
pub(super) struct Serve {
    serving: Serving,
    billing: Billing,
    api: Api,
    token: String,
    events: usize,
}

/// The relay, with the JetStream stream `SHOP` as its broker.
pub(super) struct JetStreamRelay {
    serving: Serving,
    nats: Nats,
    events: usize,
}

/// A webhook subscription to another team's Avro topic.
pub(super) struct ExternalSubscription {
    serving: Serving,
    billing: Billing,
    records: Records,
}

impl Serve {
    pub(super) async fn start(site: &Site) -> Self {
        site.publish_contracts();
        let billing = Billing::subscribe(&site.app, "").await;
        let address = unused_address();
        let tables = format!(
            "[postgres]\nmax-connections = {MAX_CONNECTIONS}\n\
             [operators]\nlisten = '{address}'\n[kafka]"
        );
        site.app.edit("[kafka]", &tables);

        let serving = site.serve();
        let token = eventually("the development token is printed", async || {
            let log = serving.log();
            let (_, rest) = log.split_once("COUNTERSIGN_TOKEN=")?;
            Some(rest.split_once(char::is_whitespace)?.0.to_owned())
        })
        .await;

        Self { serving, billing, api: Api::Operators(address), token, events: 0 }
    }

    /// Sends concurrent requests, and ignores their responses.
    fn load_api(&self) {
        for _ in 0..2 {
            tokio::spawn(self.api.accepts(self.token.clone()));
        }
    }
}

impl Component for Serve {
    async fn submit(&mut self, site: &Site) {
        site.execute(APPEND_AND_SCHEDULE).await;
        self.events += EVENTS_PER_ROUND;
        self.load_api();
    }

    async fn has_caught_up(&mut self, _: &Site) -> bool {
        self.billing.ids().len() == self.events && self.api.accepts(self.token.clone()).await
    }

    async fn assert_full_pools(&mut self, site: &Site) {
        // Locks the schema's tables, and sends requests until that many connections wait for them.
        pools::assert_size(site, "countersign", MAX_CONNECTIONS, async || self.load_api()).await;
    }

    async fn stop(self) {
        self.billing.assert_order();
        assert_eq!(self.serving.stop().await, Some(0));
    }
}

impl JetStreamRelay {
    pub(super) fn start(site: &Site) -> Self {
        let (nats, url) = site.start_nats();
        Stream(&nats, "SHOP").create("shop.events", json!({ "num_replicas": 1 }));

        // Use the profile of the JetStream guide, with this server's address.
        site.write("countersign.toml", &guide_block("toml"));
        site.app.edit("nats://localhost:4222", &url);
        site.publish_contracts();

        Self { serving: site.serve(), nats, events: 0 }
    }
}

impl Component for JetStreamRelay {
    async fn submit(&mut self, site: &Site) {
        site.execute(APPEND_AND_SCHEDULE).await;
        self.events += EVENTS_PER_ROUND;
    }

    async fn has_caught_up(&mut self, site: &Site) -> bool {
        if site.count("countersign.outbox_waiting").await > 0 {
            return false;
        }

        // An outage can outlast the stream's window for duplicates.
        let mut ids = Stream(&self.nats, "SHOP").event_ids();
        ids.sort();
        ids.dedup();
        ids.len() == self.events
    }

    async fn stop(self) {
        assert_eq!(self.serving.stop().await, Some(0));
    }
}

impl ExternalSubscription {
    pub(super) async fn start(site: &Site) -> Self {
        let app = &site.app;
        let billing = Billing::subscribe(app, &format!("id = '{}'", records::ID)).await;

        // Turn the profile into a consumer's. Without the destination's heading, its `topic` line
        // belongs to the subscription above it. The folder `messaging` has the outbox's contracts.
        app.edit("[destinations.shop-events]", "");
        app.edit("destination = \"shop-events\"", "");
        app.edit("contracts = [\"shop.order.placed\"]", "");
        std::fs::remove_dir_all(app.path().join("messaging")).unwrap();

        Self { serving: site.serve(), billing, records: Records::new(site) }
    }
}

impl Component for ExternalSubscription {
    async fn submit(&mut self, site: &Site) {
        self.records.send(site).await;
    }

    async fn has_caught_up(&mut self, _: &Site) -> bool {
        self.billing.ids().len() == self.records.sent
    }

    async fn stop(self) {
        assert_eq!(self.serving.stop().await, Some(0));
    }
}
