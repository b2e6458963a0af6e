//! Measures the latency and cost of Countersign and Debezium under live load, with default settings
//! for Countersign except in the case `tuned`.
//!
//! The systems take turns, with the same writers and consumer, so that a slow minute of the machine
//! affects both. Only one publisher runs at a time.
//!
//! A *subject* is one system under load, and a *figure* is one named measurement of it. Besides
//! direct appends, Countersign is measured with an adopted Debezium table.

pub(crate) mod large;
mod subject;
mod traffic;
mod usage;

use crate::debezium::{Pipeline, Tuning, Worker};
use crate::report::Report;
use crate::setup::{BenchOutbox, Topology, settle};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use subject::{Figures, Subject};
use traffic::{APPEND, INSERT, Rate};

const SECOND: Duration = Duration::from_secs(1);

// The offered loads, each with the prefix of its figures' names.
const IDLE: (&str, Rate) = ("idle", Rate::Idle);
const SINGLE: (&str, Rate) = ("single", Rate::Single);
const SPARSE: (&str, Rate) = ("20", Rate::PerSecond(20.0));
const LIGHT: (&str, Rate) = ("100", Rate::PerSecond(100.0));
const STEADY: (&str, Rate) = ("400", Rate::PerSecond(400.0));
const SATURATED: (&str, Rate) = ("saturated", Rate::Saturated);
/// The steady rate again, without a lead-in.
const RECOVERY: (&str, Rate) = ("recovery", STEADY.1);
const TPC_B: (&str, Rate) = ("tpcb", Rate::TpcB);

/// The figures that are also reported as ratios to Debezium's and the baseline's.
const COMPARED: [&str; 19] = [
    "20_p50_ms",
    "20_p99_ms",
    "20_cores",
    "single_p50_ms",
    "400_p50_ms",
    "single_worst_ms",
    "single_cores",
    "100_p50_ms",
    "recovery_p99_ms",
    "saturated_p99_ms",
    "100_p99_ms",
    "400_p99_ms",
    "saturated_delivered_per_s",
    "tpcb_delivered_per_s",
    "400_cores",
    "100_cores",
    "idle_cores",
    "400_wal_bytes_per_event",
    "memory_mib",
];

/// How long the comparison runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Length {
    /// Only checks that the benchmark works.
    Quick,
    /// One shorter turn at each rate, within five minutes.
    Short,
    /// This many turns at each rate.
    Turns(u32),
}

struct Comparison<'r> {
    length: Length,
    /// The Kafka Connect worker, without which Debezium is not measured.
    worker: Option<&'r Worker>,
    /// Another build of Countersign, which takes its turns too.
    baseline: Option<&'r Path>,
    /// No case has warmed the JVMs up yet.
    is_cold: bool,
    report: &'r mut Report,
}

/// A set-up in which the systems are compared.
struct Case {
    /// The value of `--case` that selects it.
    name: &'static str,
    /// The start of its figures' names.
    prefix: &'static str,
    topology: Topology,
    /// The number of Countersign's processes.
    relays: usize,
    /// The bytes that are added to each payload.
    padding: usize,
    /// Whether both systems poll every millisecond and send at once.
    is_tuned_for_latency: bool,
    /// The systems take turns at the rates of one round, and then at those of the next.
    rounds: &'static [&'static [(&'static str, Rate)]],
}

/// An outbox of Countersign's, and how its writers add an event.
struct Outbox {
    bench: BenchOutbox,
    statement: &'static str,
    /// The start of its figures' names, which tells the builds apart.
    build: &'static str,
}

impl Case {
    /// One outbox for direct appends, and in some cases a second with an adopted table.
    async fn outboxes(&self, binary: &Path, build: &'static str) -> Vec<Outbox> {
        let bench = BenchOutbox::with_binary(binary, self.topology).await;
        if self.is_tuned_for_latency {
            bench.configure("[relay]\npoll-interval = \"1ms\"\n");
        }

        let mut outboxes = vec![Outbox { bench, statement: APPEND, build }];
        if WITH_ADOPTED_TABLE.contains(&self.name) {
            let bench = BenchOutbox::adopted(binary).await;
            outboxes.push(Outbox { bench, statement: INSERT, build });
        }
        outboxes
    }

    /// Debezium's settings for the round with these rates.
    fn tuning(&self, rates: &[(&str, Rate)]) -> Tuning {
        if self.is_tuned_for_latency {
            Tuning::Latency
        } else if rates.iter().any(|(_, rate)| matches!(rate, Rate::Saturated)) {
            Tuning::Throughput
        } else {
            Tuning::Steady
        }
    }
}

/// Saturated rounds come last, because they leave work for autovacuum.
const LOCAL: Case = Case {
    name: "local",
    prefix: "",
    topology: Topology::LOCAL,
    relays: 1,
    padding: 0,
    is_tuned_for_latency: false,
    rounds: &[&[SPARSE, STEADY], &[TPC_B, SATURATED, RECOVERY]],
};
const CASES: [Case; 8] = [
    Case { name: "single", rounds: &[&[SINGLE], &[IDLE]], ..LOCAL },
    LOCAL,
    Case { name: "steady", prefix: "steady_", rounds: &[&[STEADY]], ..LOCAL },
    Case {
        name: "tuned",
        prefix: "tuned_",
        is_tuned_for_latency: true,
        rounds: &[&[SPARSE, STEADY]],
        ..LOCAL
    },
    Case { name: "pair", prefix: "two_processes_", relays: 2, rounds: &[&[STEADY]], ..LOCAL },
    Case {
        name: "distant",
        prefix: "distant_",
        topology: Topology { round_trip: Duration::from_millis(3), ..Topology::LOCAL },
        rounds: &[&[LIGHT]],
        ..LOCAL
    },
    Case { name: "large", prefix: "payload_16k_", padding: 16_000, rounds: &[&[LIGHT]], ..LOCAL },
    Case {
        name: "wide",
        prefix: "partitions_240_",
        topology: Topology { partitions: 240, ..Topology::LOCAL },
        rounds: &[&[STEADY], &[SATURATED, RECOVERY]],
        ..LOCAL
    },
];
/// The cases that also measure an adopted table.
const WITH_ADOPTED_TABLE: [&str; 3] = ["local", "steady", "pair"];

/// Measures the named cases, or all of them if there are none.
pub(crate) async fn measure(
    length: Length,
    names: &[String],
    worker: Option<&Worker>,
    baseline: Option<&Path>,
    report: &mut Report,
) {
    let known = CASES.map(|case| case.name);
    for name in names {
        assert!(known.contains(&name.as_str()), "--case {name} is not one of {known:?}");
    }

    let mut comparison = Comparison { length, worker, baseline, is_cold: true, report };
    for case in &CASES {
        let by_default = match case.name {
            // It repeats a part of `local`.
            "steady" => false,
            "single" | "tuned" | "pair" => length != Length::Short,
            _ => true,
        };
        if (by_default && names.is_empty()) || names.iter().any(|name| name == case.name) {
            comparison.run(case).await;
        }
    }
}

impl Comparison<'_> {
    async fn run(&mut self, case: &Case) {
        let Case { prefix, topology, relays, rounds, .. } = *case;
        // All phases are timed in units of `second`, so a shorter one shortens the run.
        let (second, turns) = match self.length {
            Length::Quick => (SECOND / 100, 1),
            Length::Short => (SECOND * 2 / 3, 1),
            Length::Turns(turns) => (SECOND, turns),
        };

        let connect_pid = self.worker.map(|worker| worker.pid);
        let measures_extras =
            case.name == LOCAL.name && self.length != Length::Short && self.baseline.is_none();
        let mut outboxes = case.outboxes(&testkit::binary(), "").await;
        let own_outboxes = outboxes.len();
        if let Some(baseline) = self.baseline {
            outboxes.extend(case.outboxes(baseline, "baseline_").await);
        }

        let pipeline = match self.worker {
            Some(worker) => Some(Pipeline::start(worker, topology).await),
            None => None,
        };

        // The subjects are this build's outboxes, then the baseline's, and then Debezium.
        let (mut subjects, mut labels) = (Vec::new(), Vec::new());
        for Outbox { bench, statement, build } in &outboxes {
            let subject = Subject::countersign(bench, statement, relays, second, connect_pid).await;
            labels.push(format!("{prefix}{build}{}", subject.name()));
            subjects.push(subject);
        }

        if let Some((pipeline, connect_pid)) = pipeline.as_ref().zip(connect_pid) {
            let subject = Subject::debezium(pipeline, second, connect_pid).await;
            labels.push(format!("{prefix}{}", subject.name()));
            subjects.push(subject);
        }

        // The last subject is Debezium, if there is a peer, and it warms both JVMs up.
        for subject in subjects.iter_mut().rev() {
            warm_up(subject, std::mem::take(&mut self.is_cold)).await;
            subject.pad(case.padding);
        }

        let mut figures = vec![Figures::new(); subjects.len()];
        for rates in rounds {
            if let Some(pipeline) = &pipeline {
                pipeline.tune(case.tuning(rates)).await;
            }
            let round = take_turns(&mut subjects, rates, turns).await;
            for (figures, of_round) in figures.iter_mut().zip(round) {
                figures.extend(of_round);
            }
        }

        for ((figures, subject), label) in figures.iter_mut().zip(&subjects).zip(&labels) {
            figures.insert("memory_mib".to_owned(), subject.memory_mib);
            show(self.report, label, figures);
        }

        let (countersign, debezium) = figures.split_at(outboxes.len());
        let (ours, baseline) = countersign.split_at(own_outboxes);
        self.report_ratios(prefix, ours, baseline, debezium.first());

        if measures_extras {
            show(self.report, "countersign", &subjects[0].saturation(turns.min(3)).await);
            show(self.report, "countersign", &subjects[0].retention().await);
        }

        subjects.into_iter().for_each(Subject::close);
        if let Some(pipeline) = pipeline {
            pipeline.remove().await;
        }

        for outbox in outboxes {
            outbox.bench.remove().await;
        }
    }

    /// `ours` and `baseline` have the figures of direct appends, and then of an adopted table.
    fn report_ratios(
        &mut self,
        prefix: &str,
        ours: &[Figures],
        baseline: &[Figures],
        debezium: Option<&Figures>,
    ) {
        for (index, (ours, kind)) in ours.iter().zip(["", "adopted_"]).enumerate() {
            for (other_name, other) in [("debezium", debezium), ("baseline", baseline.get(index))] {
                let Some(other) = other else { continue };
                for name in COMPARED.into_iter().filter(|name| other.contains_key(*name)) {
                    let Some(own) = ours.get(name) else { continue };
                    let label = format!("{prefix}{kind}{name}_vs_{other_name}");
                    self.report.ratio(&label, own / other[name]);
                }
            }
        }
    }
}

/// Countersign alone at one rate, for a profiler.
/// A rate of 0 compares saturated writers with and without a relay.
pub(crate) async fn measure_rate(
    rate: u32,
    topology: Topology,
    relays: usize,
    stored: u32,
    report: &mut Report,
) {
    let bench = BenchOutbox::with_topology(topology).await;
    bench.add_recorded(stored).await;
    bench.finish_background_work().await;

    let mut subject = Subject::countersign(&bench, APPEND, relays, SECOND, None).await;
    if rate == 0 {
        show(report, "countersign", &subject.saturation(5).await);
    } else {
        subject.start().await;
        let (lead_in, seconds) = (15, 30);
        let figures = subject.phase(Rate::PerSecond(rate.into()), lead_in, seconds).await;
        show(report, "countersign", &figures);
        subject.stop().await;
    }

    subject.close();
    bench.remove().await;
}

/// Warms a subject up, for longer if the JVMs are `cold`.
async fn warm_up(subject: &mut Subject<'_>, cold: bool) {
    subject.start().await;
    // Saturation makes the JVMs compile their per-event code, and a steady rate their per-request
    // code.
    if cold {
        subject.phase(Rate::Saturated, 0, 12).await;
    }
    let seconds = if cold { 18 } else { 6 };
    subject.phase(Rate::PerSecond(1_000.0), 0, seconds).await;
    subject.stop().await;
}

/// Each subject's figures at these rates, as medians of its turns.
/// Compared figures also have their range.
async fn take_turns(
    subjects: &mut [Subject<'_>],
    rates: &[(&str, Rate)],
    turns: u32,
) -> Vec<Figures> {
    let mut samples = vec![Vec::new(); subjects.len()];
    // These turns are long, and vary little.
    let turns = match rates {
        [(_, Rate::Idle)] => 1,
        [(_, Rate::Single)] => turns.min(3),
        _ => turns,
    };

    for turn in 0..turns {
        // Reversing every other turn cancels out the advantage of going first or last.
        let mut order = Vec::from_iter(subjects.iter_mut().zip(&mut samples));
        if turn % 2 == 1 {
            order.reverse();
        }

        for (subject, samples) in order {
            subject.start().await;
            settle();
            for (name, rate) in rates {
                // A phase has an unmeasured lead-in and then a measured part, both in seconds.
                let figures = match rate {
                    Rate::Idle => subject.idle().await,
                    Rate::Single => subject.phase(*rate, 5, 16).await,
                    _ if *name == RECOVERY.0 => subject.phase(*rate, 0, 4).await,
                    _ => subject.phase(*rate, 2, 8).await,
                };
                samples.extend(prefixed(name, figures));
            }
            subject.stop().await;
        }
    }

    samples.into_iter().map(medians).collect()
}

/// The median of each name's samples, and for a compared figure also their minimum and maximum.
fn medians(samples: Vec<(String, f64)>) -> Figures {
    let mut by_name = BTreeMap::<String, Vec<f64>>::new();
    for (name, value) in samples {
        by_name.entry(name).or_default().push(value);
    }

    let mut figures = Figures::new();
    for (name, mut values) in by_name {
        values.sort_by(f64::total_cmp);
        if COMPARED.contains(&name.as_str()) {
            figures.insert(format!("{name}_min"), values[0]);
            figures.insert(format!("{name}_max"), values[values.len() - 1]);
        }
        figures.insert(name, values[values.len() / 2]);
    }
    figures
}

fn prefixed(prefix: &str, figures: Figures) -> Figures {
    let figures = figures.into_iter();
    figures.map(|(name, value)| (format!("{prefix}_{name}"), value)).collect()
}

fn show(report: &mut Report, prefix: &str, figures: &Figures) {
    for (name, value) in figures {
        report.value(&format!("{prefix}_{name}"), *value, "");
    }
}
