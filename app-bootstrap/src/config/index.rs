//! Finds settings by name.
//!
//! A single lookup scans the profile's list. Code that looks up keys for every destination or
//! subscription builds an [`Index`] first, so that its cost does not grow with the square of their
//! number.

use super::read::Setting;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A profile's settings.
pub(super) trait Settings {
    /// All settings, in the order of the manual.
    fn all(&self) -> &[Setting];

    /// The setting with this full name.
    fn named(&self, name: &str) -> Option<&Setting> {
        self.all().iter().find(|setting| setting.name == name)
    }

    /// The settings whose names start with `prefix`, in the order of the manual.
    fn starting_with(&self, prefix: &str) -> Vec<&Setting> {
        self.all().iter().filter(|setting| setting.name.starts_with(prefix)).collect()
    }
}

impl Settings for Vec<Setting> {
    fn all(&self) -> &[Setting] {
        self
    }
}

/// Settings with their positions by name.
pub(super) struct Index<'s> {
    settings: &'s [Setting],
    positions: BTreeMap<&'s str, usize>,
}

impl<'s> Index<'s> {
    pub(super) fn new(settings: &'s [Setting]) -> Self {
        let names = settings.iter().map(|setting| setting.name.as_str());
        Self { settings, positions: names.zip(0..).collect() }
    }
}

impl Settings for Index<'_> {
    fn all(&self) -> &[Setting] {
        self.settings
    }

    fn named(&self, name: &str) -> Option<&Setting> {
        Some(&self.settings[*self.positions.get(name)?])
    }

    fn starting_with(&self, prefix: &str) -> Vec<&Setting> {
        let from = (Bound::Included(prefix), Bound::Unbounded);
        let found =
            self.positions.range::<str, _>(from).take_while(|(name, _)| name.starts_with(prefix));
        let mut positions: Vec<usize> = found.map(|(_, position)| *position).collect();
        positions.sort_unstable();
        positions.into_iter().map(|at| &self.settings[at]).collect()
    }
}
