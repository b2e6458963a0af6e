//! Links compensated events to their replacements.
//!
//! A bulk compensation gives the failed event's position to its replacement, and moves the failed
//! event to the end of the outbox. A history shows it in its original place.

use crate::errors::Result;
use crate::store::Tx;
use application_core::history::ports::search::{Compensation, Compensations};
use application_core::operator::ports::rows::Row as _;
use std::collections::BTreeMap;

/// The compensations of some events.
#[derive(Default)]
pub(super) struct Links {
    /// By the event's position.
    events: BTreeMap<i64, Compensations>,
    /// The position of each stored event that was moved, by the position of its stored replacement.
    originals: BTreeMap<i64, i64>,
}

impl Links {
    pub(super) async fn read(tx: &mut Tx, positions: &[i64]) -> Result<Self> {
        let mut links = Self::default();
        links.add(tx, positions).await?;
        Ok(links)
    }

    /// Loads the links of these events. Each row describes an event's counterpart: the one that it
    /// replaces, or the one that replaces it.
    async fn add(&mut self, tx: &mut Tx, positions: &[i64]) -> Result<()> {
        let find = sqlx::query(include_str!("compensations.sql")).bind(positions);
        for row in tx.fetch(find).await?.iter() {
            let position = row.get("position")?;
            let compensation = Compensation {
                event_id: row.get("other")?,
                operator: row.get("operator")?,
                at: row.instant("acted_micros")?,
                bulk: row.get("bulk")?,
            };
            let other: Option<i64> = row.get("other_position")?;
            // Only a bulk compensation moves an event.
            let other = other.filter(|_| compensation.bulk.is_some());

            let event = self.events.entry(position).or_default();
            if row.get("is_replacement")? {
                event.replaces = Some(compensation);
                self.originals.extend(other.map(|original| (position, original)));
            } else {
                event.replaced_by = Some(compensation);
                self.originals.extend(other.map(|replacement| (replacement, position)));
            }
        }
        Ok(())
    }

    pub(super) fn of(&self, position: i64) -> Compensations {
        self.events.get(&position).cloned().unwrap_or_default()
    }

    /// Takes the moved events out of a page in ascending order, and puts each replacement's
    /// original before it. A replacement can have been replaced in turn.
    pub(super) async fn restore_order(&mut self, tx: &mut Tx, page: &[i64]) -> Result<Vec<i64>> {
        let moved: Vec<i64> = self.originals.values().copied().collect();
        let in_place = page.iter().filter(|position| !moved.contains(position));

        // Each chain starts with the latest replacement.
        let mut chains: Vec<Vec<i64>> = in_place.map(|position| vec![*position]).collect();
        loop {
            let mut added = Vec::new();
            for chain in &mut chains {
                let original = chain.last().and_then(|last| self.originals.get(last));
                if let Some(original) = original.filter(|original| !chain.contains(original)) {
                    chain.push(*original);
                    added.push(*original);
                }
            }
            if added.is_empty() {
                return Ok(chains.into_iter().flat_map(|chain| chain.into_iter().rev()).collect());
            }
            self.add(tx, &added).await?;
        }
    }
}
