//! What Countersign and Debezium cost under live load, with default settings for Countersign.
//!
//! The systems take turns, with the same writers and consumer, so that a slow minute of the machine affects both. Only
//! one publisher runs at a time.

mod subject;
mod traffic;
mod usage;

use crate::debezium::{Pipeline, Worker};
use crate::place::{PARTITIONS, Scene, settle};
use crate::report::Report;
use std::time::Duration;
use subject::{Figures, Subject};
use traffic::Rate;

const SECOND: Duration = Duration::from_secs(1);
const FIXED_RATES: [(&str, Rate); 2] = [
    ("100", Rate::PerSecond(100.0)),
    ("1000", Rate::PerSecond(1_000.0)),
];
const COMPARED: [&str; 6] = [
    "saturated_delivered_per_s",
    "1000_cores",
    "100_cores",
    "idle_cores",
    "1000_wal_bytes_per_event",
    "memory_mib",
];

/// A quick run only checks that the benchmark works.
pub(crate) async fn measure(quick: bool, worker: Option<&Worker>, report: &mut Report) {
    let (second, turns, partitions) = match quick {
        true => (SECOND / 100, 1, PARTITIONS),
        false => (SECOND, 5, 600),
    };
    let (scene, connect) = (Scene::create().await, worker.map(|worker| worker.pid));
    let mut subjects = vec![Subject::countersign(&scene, 1, second, connect).await];
    let mut figures = vec![warm_up_and_idle(&mut subjects[0]).await];
    let pipeline = match worker {
        Some(worker) => Some(Pipeline::start(worker).await),
        None => None,
    };
    if let Some((pipeline, connect)) = pipeline.as_ref().zip(connect) {
        subjects.push(Subject::debezium(pipeline, second, connect).await);
        figures.push(warm_up_and_idle(&mut subjects[1]).await);
    }
    // Saturated turns come last, because they leave work for autovacuum.
    for rates in [&FIXED_RATES[..], &[("saturated", Rate::Saturated)]] {
        let medians = take_turns(&mut subjects, rates, turns).await;
        for (figures, medians) in figures.iter_mut().zip(medians) {
            figures.extend(medians);
        }
    }
    for (figures, subject) in figures.iter_mut().zip(&subjects) {
        figures.insert("memory_mib".to_owned(), subject.memory_mib);
    }
    if pipeline.is_some() {
        show(report, "debezium", &figures[1]);
        for name in COMPARED {
            report.ratio(
                &format!("{name}_vs_debezium"),
                figures[0][name] / figures[1][name],
            );
        }
    }
    show(report, "countersign", &figures[0]);
    show(report, "countersign", &subjects[0].saturation(turns).await);
    show(report, "countersign", &subjects[0].retention().await);
    subjects.into_iter().for_each(Subject::close);
    if let Some(pipeline) = pipeline {
        pipeline.remove().await;
    }
    scene.remove().await;
    many_lanes(partitions, second, connect, report).await;
}

/// Countersign alone at one rate, for a profiler. A rate of 0 compares saturated writers with and without a relay.
pub(crate) async fn measure_rate(
    rate: u32,
    partitions: i32,
    relays: usize,
    stored: u32,
    report: &mut Report,
) {
    let scene = Scene::with_partitions(partitions).await;
    scene.add_recorded(stored).await;
    scene.finish_background_work().await;
    let mut subject = Subject::countersign(&scene, relays, SECOND, None).await;
    if rate == 0 {
        show(report, "countersign", &subject.saturation(5).await);
    } else {
        subject.start().await;
        let figures = subject.phase(Rate::PerSecond(rate.into()), 15, 30).await;
        show(report, "countersign", &figures);
        subject.stop().await;
    }
    subject.close();
    scene.remove().await;
}

async fn warm_up_and_idle(subject: &mut Subject<'_>) -> Figures {
    subject.start().await;
    // The JVMs compile what runs per event, and then what runs per request.
    subject.phase(Rate::Saturated, 0, 20).await;
    subject.phase(Rate::PerSecond(1_000.0), 0, 70).await;
    settle();
    // An idle backend may report its last transactions ten seconds late.
    let mut figures = subject.phase(Rate::Idle, 15, 45).await;
    figures.extend(subject.first_events().await);
    subject.stop().await;
    prefixed("idle", figures)
}

/// Each subject's figures at these rates, as medians of its turns.
async fn take_turns(
    subjects: &mut [Subject<'_>],
    rates: &[(&str, Rate)],
    turns: u32,
) -> Vec<Figures> {
    let mut samples = vec![Vec::new(); subjects.len()];
    for _ in 0..turns {
        for (subject, samples) in subjects.iter_mut().zip(&mut samples) {
            subject.start().await;
            settle();
            for (name, rate) in rates {
                samples.extend(prefixed(name, subject.phase(*rate, 3, 8).await));
            }
            subject.stop().await;
        }
    }
    let medians = |mut samples: Vec<(String, f64)>| {
        samples.sort_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
        let by_name = samples.chunk_by(|a, b| a.0 == b.0);
        by_name
            .map(|values| values[values.len() / 2].clone())
            .collect()
    };
    samples.into_iter().map(medians).collect()
}

/// The fixed rates again, for three relay processes and a topic with many partitions.
async fn many_lanes(partitions: i32, second: Duration, connect: Option<u32>, report: &mut Report) {
    let scene = Scene::with_partitions(partitions).await;
    let mut subject = Subject::countersign(&scene, 3, second, connect).await;
    subject.start().await;
    // The relays share out the lanes, and the broker makes each partition's first write.
    subject.phase(Rate::PerSecond(500.0), 0, 20).await;
    settle();
    for (name, rate) in [("idle", Rate::Idle)].into_iter().chain(FIXED_RATES) {
        let lead_in = if matches!(rate, Rate::Idle) { 12 } else { 3 };
        let figures = subject.phase(rate, lead_in, 15).await;
        show(report, &format!("lanes_{partitions}_{name}"), &figures);
    }
    subject.stop().await;
    subject.close();
    scene.remove().await;
}

fn prefixed(prefix: &str, figures: Figures) -> Figures {
    let figures = figures.into_iter();
    figures
        .map(|(name, value)| (format!("{prefix}_{name}"), value))
        .collect()
}

fn show(report: &mut Report, prefix: &str, figures: &Figures) {
    for (name, value) in figures {
        report.value(&format!("{prefix}_{name}"), *value, "");
    }
}
