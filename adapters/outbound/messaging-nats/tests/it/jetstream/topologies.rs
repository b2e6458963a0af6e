//! Through a leaf node, only an acknowledgement from the configured JetStream domain counts as a
//! delivery. Streams that mirror or republish the destination's stream must get every event.
//!
//! `publish` sends one batch to subject `s0` of stream `S0`, as `lane(0)` and `binding(0)` specify.
//! Its `offsets` are the acknowledged stream sequences. `event(id, 0)` is an event without padding.

use super::{Generations, binding, event, lane, publish, settings, start};
use crate::{await_hub, hub_and_leaf};
use application_core::relay::ports::BatchOutcome;
use outbound_messaging_nats::jetstream::JetStream;
use outbound_messaging_nats::{Connection, Settings};
use serde_json::json;
use std::sync::Arc;
use testkit::nats::{Nats, until, versions};
use testkit::stream::Stream;

#[tokio::test(flavor = "multi_thread")]
async fn only_the_configured_domain_acknowledges() {
    for version in versions() {
        let (hub, leaf) = hub_and_leaf(version);
        Stream(&hub, "S0").create("s0", json!({}));

        // The same name and subject, but its sequences reveal which stream has acknowledged.
        Stream(&leaf, "S0").create("s0", json!({"first_seq": 1000}));
        await_hub(&leaf, "S0");

        let settings = Settings { domain: Some("hub".to_owned()), ..settings(&leaf) };
        let (connection, bindings) =
            (Connection::open(&settings).await.unwrap(), [(lane(0).destination, binding(0))]);
        let broker =
            JetStream::start(connection, bindings.into(), Arc::new(Generations::default())).await;

        // The first response from the leaf's stream costs one retry.
        let events = ["a1", "a2", "a3"].map(|id| event(id, 0));
        let mut result = publish(&broker, &events).await;
        if result.end != BatchOutcome::Complete {
            result = publish(&broker, &events).await;
        }
        assert_eq!(result.offsets, [1, 2, 3], "{result:?}");

        // Without the hub, only the leaf's stream acknowledges, which must not count.
        drop(hub);
        let result = publish(&broker, &[event("a4", 0)]).await;
        assert!(
            result.offsets.is_empty() && matches!(result.end, BatchOutcome::Failed(_)),
            "{result:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn republished_and_mirrored_streams_get_every_event() {
    for version in versions() {
        let nats = Nats::start(version, 1);
        Stream(&nats, "S0").create("s0", json!({"republish": {"src": "s0", "dest": "copy"}}));
        Stream(&nats, "COPY").create("copy", json!({}));
        Stream(&nats, "MIRROR").call("CREATE", json!({"name": "MIRROR", "mirror": {"name": "S0"}}));
        let broker = start(&nats, Arc::default()).await;
        publish(&broker, &[event("a1", 0), event("a2", 0)]).await;
        for name in ["COPY", "MIRROR"] {
            until(name, || (Stream(&nats, name).event_ids() == ["a1", "a2"]).then_some(()));
        }
    }
}
