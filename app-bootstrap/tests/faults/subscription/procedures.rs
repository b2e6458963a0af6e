//! The operator procedures of the webhook subscription's fault test: an erasure, a replay and a
//! rename. Each record's payload has its number as `n`. A record that the receiver rejects is
//! *held*: it has a row in `inbox_hold`, with the failure in `trouble`.

use super::SubscriptionFaultRun;
use super::records::{Shape, Written};
use crate::app::eventually;
use rdkafka::producer::FutureProducer;
use serde_json::{Value, json};
use testkit::service::billing::{await_row_count, await_subscription, query_column, run_audited};
use testkit::service::second_operator::approve_erasure;

impl SubscriptionFaultRun {
    /// Erases a rejected record by the aggregate that its request showed.
    pub(super) async fn erase(&mut self) {
        let partition = 0;

        // Write a record that the receiver rejects, and wait until it is held.
        let record = self.draw(Shape::Rejected, partition);
        self.send(&self.producer(), record).await;
        let Written { number, offset, .. } = *self.written.last().unwrap();
        let stored =
            format!("inbox_hold WHERE (partition, record_offset) = ({partition}, {offset})");
        await_row_count(&self.app, &format!("{stored} AND trouble IS NOT NULL"), 1).await;

        let requests = self.requests.lock().unwrap().clone();
        let request = requests.iter().find(|body| body["payload"]["n"] == number);
        let aggregate = request.unwrap()["aggregate"]["id"].as_str().unwrap();

        // The erasure must find the record with or without the aggregate's type.
        let type_option = ["", " --aggregate-type external"][self.random.below(2)];
        let preview = run_audited(
            &self.app,
            &format!("--json events erase --aggregate {aggregate}{type_option}"),
        );
        let preview: Value = preview.lines().last().unwrap().parse().unwrap();
        let id = preview["erasureId"].as_str().unwrap();
        approve_erasure(&self.app, id).await;

        run_audited(&self.app, &format!("erasures apply {id} --discard-undelivered"));
        let remaining = format!("SELECT topic FROM countersign.{stored}");
        assert_eq!(
            query_column(&self.app, &remaining).await,
            [""; 0],
            "record {number} was not erased"
        );
    }

    /// Replays the whole topic, which must not post an accepted record again.
    pub(super) async fn replay(&mut self) {
        // Wait until the subscription has passed every record. The replay's key is `all`.
        self.settle().await;
        let earlier_requests = self.requests.lock().unwrap().len();
        run_audited(
            &self.app,
            &format!("replay count billing --topic {} --key all", self.app.topic),
        );
        await_row_count(&self.app, "inbox_replay WHERE matched IS NOT NULL", 1).await;
        run_audited(&self.app, "replay begin all");
        await_row_count(&self.app, "inbox_replay WHERE records_left = 0 OR state = 'DONE'", 1)
            .await;

        // An unfinished replay would wait for the held records, so cancel it. That may be refused
        // if it is done, so the result is ignored.
        self.app.output(
            &[&["replay", "cancel", "all"][..], &testkit::service::billing::REASON].concat(),
        );
        let requests = self.requests.lock().unwrap();
        for request in &requests[earlier_requests..] {
            let is_repeated = requests[..earlier_requests]
                .iter()
                .any(|earlier| earlier["payload"] == request["payload"]);
            assert!(!is_repeated || request["payload"]["rejected"] == true, "{request}");
        }
    }

    /// Renames the subscription while it lags. The new name gets exactly the unread records.
    pub(super) async fn rename(&mut self) {
        let any_state = json!({});
        let group = await_subscription(&self.app, any_state).await["group"].clone();
        assert_eq!(self.serving.take().unwrap().stop().await, Some(0));

        // While no process runs, write one ordinary record to each partition.
        let (first_unread, earlier_requests) =
            (self.written.len(), self.requests.lock().unwrap().len());
        for partition in 0..self.partitions {
            let record = self.draw(Shape::Plain, partition);
            self.send(&self.producer(), record).await;
        }

        // The new subscription starts at the offsets of the old one's consumer group, instead of
        // at `"latest"`.
        self.app.edit("[subscriptions.billing]", "[subscriptions.invoicing]");
        self.app.edit("\"latest\"", &format!("'group:{}'", group.as_str().unwrap()));
        self.serve();
        let received_numbers = || {
            let requests = self.requests.lock().unwrap();
            let received_numbers =
                requests[earlier_requests..].iter().map(|body| body["payload"]["n"].as_u64());
            std::collections::BTreeSet::from_iter(received_numbers)
        };
        let unread = (first_unread..self.written.len()).map(|number| Some(number as u64)).collect();
        eventually("the unread records arrive", async || {
            received_numbers().is_superset(&unread).then_some(())
        })
        .await;
        assert_eq!(received_numbers(), unread);
    }

    fn producer(&self) -> FutureProducer {
        rdkafka::ClientConfig::new().set("bootstrap.servers", &self.app.brokers).create().unwrap()
    }
}
