//! The figures of a run, as lines and as JSON.

/// A benchmark's figures by name.
#[derive(Default)]
pub struct Report(serde_json::Map<String, serde_json::Value>);

impl Report {
    /// Records a figure and prints it at once, in case the run fails later.
    pub fn value(&mut self, name: &str, value: f64, unit: &str) {
        println!("{name:<44} {value:>12.2} {unit}");
        let rounded = (value * 1_000.0).round() / 1_000.0;
        self.0.insert(name.to_owned(), rounded.into());
    }

    /// Keeps the median and the range of an odd number of turns, and returns the median.
    pub fn median(&mut self, name: &str, mut turns: Vec<f64>, unit: &str) -> f64 {
        turns.sort_by(f64::total_cmp);
        let middle = turns.len() / 2;
        for (suffix, rank) in [("", middle), ("_min", 0), ("_max", turns.len() - 1)] {
            self.value(&format!("{name}{suffix}"), turns[rank], unit);
        }
        turns[middle]
    }

    /// Records a ratio.
    pub fn ratio(&mut self, name: &str, ratio: f64) {
        self.value(name, ratio, "x");
    }

    /// Writes `target/bench/NAME.json`.
    pub fn write(self, name: &str) {
        let folder = crate::root().join("target/bench");
        std::fs::create_dir_all(&folder).expect("a folder for the figures");
        let text = serde_json::to_string_pretty(&self.0).expect("figures are JSON");
        std::fs::write(folder.join(format!("{name}.json")), text).expect("the figures are written");
    }
}
