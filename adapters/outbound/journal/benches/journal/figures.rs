//! A run's results, as text and as JSON. Every ratio names its baseline.

use std::path::Path;

use serde_json::{Value, json};

#[derive(Default)]
pub(crate) struct Figures(Vec<Value>);

impl Figures {
    pub(crate) fn value(&mut self, name: &str, value: f64, unit: &str) {
        println!("{name:<36} {value:>14.2} {unit}");
        self.keep(name, value, unit, None);
    }

    /// Prints and keeps a ratio to the baseline named `to`.
    pub(crate) fn ratio(&mut self, name: &str, ratio: f64, to: &str) {
        println!("{name:<36} {ratio:>14.2} x {to}");
        self.keep(name, ratio, "", Some(to));
    }

    fn keep(&mut self, name: &str, value: f64, unit: &str, ratio_to: Option<&str>) {
        self.0.push(json!({
            "name": name,
            "value": value,
            "unit": unit,
            "ratioTo": ratio_to,
            "ratio": ratio_to.map(|_| value),
        }));
    }

    pub(crate) fn write(&self, path: &Path) {
        let text = serde_json::to_string_pretty(&json!({ "figures": self.0 }));
        std::fs::write(path, text.expect("figures are JSON")).expect("the figures are written");
    }
}

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
