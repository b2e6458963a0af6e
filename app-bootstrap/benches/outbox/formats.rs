//! Drains the same backlog as JSON payloads and as Avro, in alternating turns.

use crate::drain::{self, Drained};
use crate::report::Report;
use crate::setup::{BenchOutbox, Load, Topology};
use testkit::server::Server;

const SCHEMA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/outbox/order.avsc");
const TURNS: usize = 3;

pub(crate) async fn measure(events: u32, report: &mut Report) {
    let mut registry = Server::start("registry", &[]);
    let (url, load) = (registry.url().await, Load { events, aggregates: 4_000 });
    let mut turns = [("payload", Vec::new()), ("avro", Vec::new())];
    for _ in 0..TURNS {
        for (format, results) in &mut turns {
            let bench = BenchOutbox::unpublished(&testkit::binary(), Topology::LOCAL).await;
            bench.configure(&format!("format = '{format}'\n[registry]\nurl = '{url}'\n"));
            let added = bench
                .command(&["contracts", "add", "--name", "bench.order.placed", "--avro", SCHEMA])
                .output();
            assert!(added.expect("started").status.success());
            bench.run("contracts publish --register");
            bench.fill(load).await;
            results.push(drain::measure(&bench, load).await);
            bench.remove().await;
        }
    }

    let mut compare = |name: &str, unit, figure: fn(&Drained) -> f64| {
        let [payload, avro] = turns.each_ref().map(|(format, results)| {
            report.median(&format!("{format}_{name}"), results.iter().map(figure).collect(), unit)
        });
        report.ratio(&format!("avro_{name}_vs_payload"), avro / payload);
    };
    compare("drain", "events/s", |turn| turn.rate);
    compare("memory", "MiB", |turn| turn.resident_mib);
}
