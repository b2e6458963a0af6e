//! Charts of throughput, latency and the subscriptions' deliveries over the last hour.
//!
//! Invariant: each chart has a text alternative.

use crate::console::page::{count, duration};
use crate::operator::api::throughput::{DeliveryMinute, MinuteLine, SubscriptionThroughput};
use library_operator_api::subscriptions::SubscriptionLine;
use maud::{Html, html};
use std::collections::BTreeSet;

/// A chart's height in pixels.
const HEIGHT: f64 = 80.0;

/// A chart has one bar for each minute of an hour.
const BARS: f64 = 60.0;

/// The top of the latency axis in milliseconds: one day.
/// The scale is logarithmic, so that both 20 ms and an hour are visible.
const MAX_LATENCY_MS: u64 = 86_400_000;

/// The least share of a chart's height that failures get, so that a few are visible among thousands
/// of deliveries.
const LEAST_FAILED: f64 = 0.04;

/// The charts of delivered events and of their latency. `minutes` starts with the oldest.
pub(crate) fn last_hour(minutes: &[MinuteLine]) -> Html {
    let peak_events = minutes.iter().map(|minute| minute.sent).max().unwrap_or(0);
    let event_bars = Vec::from_iter(minutes.iter().map(|minute| Bar {
        height: minute.sent as f64 / peak_events.max(1) as f64,
        failed: 0.0,
        value: count(minute.sent),
    }));

    let peak_latency = minutes.iter().filter_map(|minute| minute.took_milliseconds).max();
    let latency_bars = Vec::from_iter(minutes.iter().map(|minute| Bar {
        height: minute.took_milliseconds.map_or(0.0, latency_height),
        failed: 0.0,
        value: latency_text(minute.took_milliseconds),
    }));

    // The grid lines of the latency chart: a label, and its latency in milliseconds.
    let marks = [("1 s", 1_000), ("1 min", 60_000), ("1 h", 3_600_000)];
    html! {
        section.charts aria-label="The last hour" {
            (chart("Events delivered per minute", &count(peak_events), &[], &event_bars))
            (chart("Latency from append to acknowledgement", &latency_text(peak_latency), &marks, &latency_bars))
        }
    }
}

/// A chart for each subscription; nothing if there are none.
pub(crate) fn deliveries(
    subscriptions: &[SubscriptionLine],
    throughput: &SubscriptionThroughput,
) -> Html {
    // A subscription has a line for each of its topics.
    let names = BTreeSet::from_iter(subscriptions.iter().map(|subscription| &subscription.name));
    html! { @if !names.is_empty() {
        section.charts.deliveries aria-label="Deliveries in the last hour" { @for name in names {
            (delivery_chart(name, throughput.subscriptions.get(name).map(Vec::as_slice)))
        } }
    } }
}

fn delivery_chart(subscription: &str, minutes: Option<&[DeliveryMinute]>) -> Html {
    let name = format!("Deliveries to {subscription} per minute");
    let Some(minutes) = minutes else {
        return html! { figure { figcaption { span.name { (name) } " " strong { "no data" } " in the last hour" } } };
    };

    let peak = minutes.iter().map(|minute| minute.applied + minute.failed).max();
    let share = |number: u64| number as f64 / peak.unwrap_or(0).max(1) as f64;
    let bars = Vec::from_iter(minutes.iter().map(|minute| Bar {
        height: share(minute.applied + minute.failed),
        failed: match minute.failed {
            0 => 0.0,
            failed => share(failed).max(LEAST_FAILED),
        },
        value: format!("{} applied and {} failed", count(minute.applied), count(minute.failed)),
    }));

    let applied = minutes.iter().map(|minute| minute.applied).sum();
    let failed = minutes.iter().map(|minute| minute.failed).sum();
    html! {
        figure {
            figcaption {
                span.name { (name) } " " strong.key { (count(applied)) } " applied, "
                strong.key.failed { (count(failed)) } " failed in the last hour"
            }
            (plot(&name, &[], &bars))
        }
    }
}

/// One minute of a chart.
struct Bar {
    /// Its share of the chart's height.
    height: f64,
    /// The share of the chart's height that is drawn as failed, from the bottom.
    failed: f64,
    value: String,
}

fn chart(name: &str, peak: &str, marks: &[(&str, u64)], bars: &[Bar]) -> Html {
    let now = bars.last().map_or("no data", |bar| bar.value.as_str());
    html! {
        figure {
            figcaption { span.name { (name) } " " strong { (now) } " now" @if !bars.iter().all(|bar| bar.value == peak) { ", peak " (peak) } }
            (plot(name, marks, bars))
        }
    }
}

/// Draws the bars, and a grid line for each latency in `marks`.
/// Horizontal positions are relative, so that the chart can stretch without scaling its text.
fn plot(name: &str, marks: &[(&str, u64)], bars: &[Bar]) -> Html {
    let every_ten =
        bars.iter().rev().step_by(10).map(|bar| bar.value.as_str()).collect::<Vec<_>>().join(", ");
    let y = |height: f64| format!("{:.1}", HEIGHT * (1.0 - height));

    html! {
        svg role="img" aria-label={ (name) ". Values at ten-minute intervals, newest first: " (every_ten) } {
            @for (minute, bar) in bars.iter().enumerate() {
                @let x = format!("{:.2}%", minute as f64 * 100.0 / BARS);
                // The failed part is drawn over the whole bar.
                @for (class, height) in [(None, bar.height), (Some("failed"), bar.failed)] {
                    @if height > 0.0 {
                        rect class=[class] x=(x) y=(y(height)) width="1.3%"
                            height=(format!("{:.1}", HEIGHT * height)) { title { (bar.value) } }
                    }
                }
            }
            @for (label, millis) in marks {
                @let level = y(latency_height(*millis));
                line x2="100%" y1=(level) y2=(level) {}
                text y=(level) dy="-3" { (label) }
            }
        }
        p.fine { span { "60 min ago" } span { "now" } }
    }
}

/// A latency's bar height, as a fraction of the chart's height.
fn latency_height(millis: u64) -> f64 {
    // Adding 1 keeps a latency of 1 ms visible.
    ((millis as f64 + 1.0).ln() / (MAX_LATENCY_MS as f64).ln()).min(1.0)
}

fn latency_text(millis: Option<u64>) -> String {
    match millis {
        None => "no data".to_owned(),
        Some(millis @ 0..1_000) => format!("{millis} ms"),
        Some(millis) => duration(millis / 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The charts for each minute's number of events and latency in milliseconds.
    fn drawn(minutes: &[(u64, Option<u64>)]) -> String {
        let minutes =
            minutes.iter().map(|(sent, took)| MinuteLine { sent: *sent, took_milliseconds: *took });
        last_hour(&minutes.collect::<Vec<_>>()).into_string()
    }

    #[test]
    fn draws_and_describes_the_last_hour() {
        // The latest minute has the peak, and the one ten minutes before it has half as many.
        let mut minutes = [(0, None); 60];
        minutes[49] = (1_500, Some(7_200_000));
        minutes[59] = (3_000, Some(20));

        let page = drawn(&minutes);
        for part in [
            "<strong>3,000</strong> now, peak 3,000",
            "<strong>20 ms</strong> now, peak 2 h 0 min",
            "Values at ten-minute intervals, newest first: 3,000, 1,500, 0, 0, 0, 0",
            // Minute 49 of 60 is at 81.67%, and its bar has half of the height of 80.
            r#"<rect x="81.67%" y="40.0" width="1.3%" height="40.0"><title>1,500</title>"#,
        ] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
        // Each of the two charts has two bars.
        assert_eq!(page.matches("<rect").count(), 4);
        assert!(!drawn(&[(0, None); 60]).contains("<rect"));
    }

    #[test]
    fn draws_a_single_failure_among_thousands_of_deliveries() {
        use application_core::operator::ports::DeliveryCounts;

        let mut history = [DeliveryCounts::default(); 60];
        history[0] = DeliveryCounts { applied: 0, failed: 5_000 };
        history[59] = DeliveryCounts { applied: 9_999, failed: 1 };
        let all = std::collections::BTreeMap::from([(String::new(), history)]);
        let minutes = &SubscriptionThroughput::from(all).subscriptions[""];
        let page = delivery_chart("billing", Some(minutes)).into_string();

        for part in [
            ">9,999</strong> applied",
            ">5,001</strong> failed",
            r#"<rect class="failed" x="0.00%" y="40.0" width="1.3%" height="40.0">"#,
            // The single failure gets `LEAST_FAILED` of the height of 80.
            r#"height="3.2"><title>9,999 applied and 1 failed</title>"#,
        ] {
            assert!(page.contains(part), "{part} is not in {page}");
        }
    }

    #[test]
    fn scales_latencies_to_heights() {
        let heights = [0, 1, 20, 1_000, 60_000, MAX_LATENCY_MS, u64::MAX].map(latency_height);
        let [_, one_millisecond, .., top_of_axis, beyond_axis] = heights;
        assert!(heights.is_sorted() && one_millisecond > 0.0, "{heights:?}");
        assert!(top_of_axis >= 0.99 && beyond_axis <= 1.0, "{heights:?}");
    }
}
