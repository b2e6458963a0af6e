//! `countersign serve` as the NATS executor of `examples/plant`, with its state in PostgreSQL.
//! An executor runs operations; `inspect` asks three peers to approve a site.
//!
//! The scenario makes NATS or PostgreSQL stop answering, through a proxy in front of each. Only
//! `serve` uses the proxy to NATS. The type `Site` is the test case's app and proxy, and is
//! unrelated to the inspected site.
//!
//! The test plays the peers, which approve every request.

use super::scenario::Component;
use super::site::Site;
use crate::app::Serving;
use futures_util::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use testkit::nats::Nats;
use testkit::plant::Plant;

/// The caller's profile, which bypasses the proxy.
const CALLER: &str = "caller.toml";
const UNFINISHED: &str = "countersign.interaction_operation WHERE state <> 'SUCCEEDED'";

pub(super) struct Executor {
    serving: Serving,
    peers: async_nats::Client,
    requests: async_nats::Subscriber,
    _nats: Nats,
    _plant: Plant,
}

impl Executor {
    pub(super) async fn start(site: &Site) -> Self {
        // The example's bundle is its folder of API documents. Reduce its streams to one replica
        // for the single test server, and update the digests and the lock file to match. Each edit
        // is a file, the old text and the new text.
        let plant = Plant::new();
        plant.edit(&["planner/asyncapi/asyncapi.yaml", "num_replicas: 3", "num_replicas: 1"]);
        plant.edit(&["shared/streams.json", "\"num_replicas\": 3", "\"num_replicas\": 1"]);
        plant.sign();
        plant.lock().unwrap();

        let (nats, proxy_url) = site.start_nats();
        let bundle = plant.folder().to_str().unwrap();
        let profile = |server: &str| {
            format!(
                "environment = 'development'\n[nats]\nbundle = '{bundle}'\nservers = ['{server}']\n\
                 database = 'secret://env/DATABASE_URL'\ngroups.day.peers = ['ada', 'bob', 'cyd']"
            )
        };
        site.write("countersign.toml", &profile(&proxy_url));
        site.write(CALLER, &profile(&nats.url()));

        // Create the bundle's streams in NATS.
        let server = format!("--server={}", nats.url());
        site.app.run(&["bundle", "provision", bundle, "--apply", "--value=peer=ada", &server]);

        let peers = async_nats::connect(nats.url()).await.unwrap();
        let requests = peers.subscribe("crew.*.ask").await.unwrap();
        peers.flush().await.unwrap();

        Self { serving: site.serve(), peers, requests, _nats: nats, _plant: plant }
    }

    /// Answers each request that has arrived. The answer repeats the request's fields, with
    /// `approved` instead of `site`.
    async fn approve_requests(&mut self) {
        while let Some(request) = self.requests.next().now_or_never().flatten() {
            let mut answer: Value = serde_json::from_slice(&request.payload).unwrap();
            answer.as_object_mut().unwrap().remove("site");
            answer["approved"] = true.into();

            let subject = request.subject.replace(".ask", ".answer");
            self.peers.publish(subject, answer.to_string().into()).await.unwrap();
        }
    }
}

impl Component for Executor {
    /// `operation start` can decide operations too while it runs. So it runs only while none is
    /// open, and the peers answer after its exit, which leaves every decision to `serve`.
    async fn submit(&mut self, site: &Site) {
        if !self.has_caught_up(site).await {
            return;
        }

        let key = format!("--key={}", testkit::unique_name("inspection"));
        let input = r#"--input={"crew":"day","site":"hall 7"}"#;
        site.app.run(&[
            "--profile",
            CALLER,
            "operation",
            "start",
            "inspect",
            "--no-wait",
            &key,
            input,
        ]);
        self.approve_requests().await;
    }

    /// The peers have no task of their own, so each poll first lets them answer.
    async fn has_caught_up(&mut self, site: &Site) -> bool {
        self.approve_requests().await;
        site.count(UNFINISHED).await == 0
    }

    async fn stop(self) {
        assert_eq!(self.serving.stop().await, Some(0));
    }
}
