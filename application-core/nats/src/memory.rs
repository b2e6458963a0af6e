//! Stores operations in memory, for the interactions that declare `state: memory`.

use super::ports::{Commit, Committed, InteractionStore, ListFilter, Loaded, Summary};
use application_core::clock::Clock;
use application_core::signal::lock;
use application_core::store::StoreError;
use async_trait::async_trait;
use domain_core::instant::MonotonicInstant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// Keeps operations in the process. They are lost when it ends.
pub struct MemoryStore {
    clock: Arc<dyn Clock>,
    /// When the store was created, by `clock` and in Unix milliseconds.
    started: MonotonicInstant,
    started_epoch_ms: u64,
    tables: Mutex<Tables>,
}

#[derive(Default)]
struct Tables {
    rows: BTreeMap<String, Row>,
    /// The operation id of each invocation.
    invocations: BTreeMap<String, String>,
    /// The `due_ms` and id of each operation that has work left, earliest first.
    due: BTreeSet<(u64, String)>,
}

struct Row {
    summary: Summary,
    invocation: String,
    revision: u64,
    /// The entries of the latest revisions.
    entries: Vec<String>,
}

impl MemoryStore {
    /// An empty store whose clock reads `epoch_ms` now and then follows `clock`.
    pub fn new(clock: Arc<dyn Clock>, epoch_ms: u64) -> Self {
        let started = clock.now();
        Self { clock, started, started_epoch_ms: epoch_ms, tables: Mutex::default() }
    }

    fn now_ms(&self) -> u64 {
        let elapsed = self.started.until(self.clock.now()).as_millis();
        self.started_epoch_ms.saturating_add(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }
}

impl Tables {
    fn remove(&mut self, id: &str) -> Option<Row> {
        let row = self.rows.remove(id)?;
        self.invocations.remove(&row.invocation);
        if let Some(due) = row.summary.due_ms {
            self.due.remove(&(due, id.to_owned()));
        }
        Some(row)
    }

    fn insert(&mut self, row: Row) {
        let id = row.summary.id.clone();
        self.invocations.insert(row.invocation.clone(), id.clone());
        self.due.extend(row.summary.due_ms.map(|due| (due, id.clone())));
        self.rows.insert(id, row);
    }
}

#[async_trait]
impl InteractionStore for MemoryStore {
    async fn load(&self, id: &str, after: u64) -> Result<Loaded, StoreError> {
        let tables = lock(&self.tables);
        let (revision, entries) =
            tables.rows.get(id).map_or((0, &[][..]), |row| (row.revision, &row.entries));
        let wanted = usize::try_from(revision.saturating_sub(after)).unwrap_or(usize::MAX);
        let entries = entries[entries.len().saturating_sub(wanted)..].to_vec();
        Ok(Loaded { now_ms: self.now_ms(), revision, entries })
    }

    async fn commit(&self, commit: &Commit) -> Result<Committed, StoreError> {
        let mut tables = lock(&self.tables);
        let id = &commit.summary.id;
        let revision = tables.rows.get(id).map_or(0, |row| row.revision);
        let taken = tables.invocations.get(&commit.invocation).is_some_and(|other| other != id);
        if revision != commit.expected || taken {
            return Ok(Committed::Conflict);
        }

        let earlier = tables.remove(id).filter(|_| !commit.snapshot);
        let mut entries = earlier.map(|row| row.entries).unwrap_or_default();
        entries.push(commit.entry.clone());
        tables.insert(Row {
            summary: commit.summary.clone(),
            invocation: commit.invocation.clone(),
            revision: revision + 1,
            entries,
        });
        Ok(Committed::Saved)
    }

    async fn take_due(
        &self,
        closure_digest: &str,
        limit: u32,
        postpone_ms: u64,
    ) -> Result<Vec<String>, StoreError> {
        let mut tables = lock(&self.tables);
        let now = self.now_ms();
        let due = tables.due.iter().take_while(|(due, _)| *due <= now).map(|(_, id)| id);
        let ours = due.filter(|id| tables.rows[*id].summary.closure_digest == closure_digest);
        let ids: Vec<_> = ours.take(limit as usize).cloned().collect();
        for id in &ids {
            if let Some(mut row) = tables.remove(id) {
                row.summary.due_ms = Some(now + postpone_ms);
                tables.insert(row);
            }
        }
        Ok(ids)
    }

    async fn list(&self, filter: &ListFilter) -> Result<Vec<Summary>, StoreError> {
        let tables = lock(&self.tables);
        let rows = tables.rows.values().map(|row| &row.summary).filter(|row| {
            !row.name.is_empty()
                && filter.state.as_ref().is_none_or(|state| *state == row.state)
                && (!filter.unsettled || row.due_ms.is_some())
                && filter
                    .after
                    .as_ref()
                    .is_none_or(|(time, id)| (row.created_ms, &row.id) < (*time, id))
        });
        let mut rows: Vec<_> = rows.collect();
        rows.sort_by_key(|row| std::cmp::Reverse((row.created_ms, &row.id)));
        Ok(rows.into_iter().take(filter.limit as usize).cloned().collect())
    }

    async fn purge(&self, age_ms: u64, limit: u32) -> Result<u64, StoreError> {
        let mut tables = lock(&self.tables);
        let now = self.now_ms();
        let rows = tables.rows.values().map(|row| &row.summary);
        let old =
            rows.filter(|row| row.due_ms.is_none() && row.updated_ms.saturating_add(age_ms) <= now);
        let ids: Vec<_> = old.take(limit as usize).map(|row| row.id.clone()).collect();
        for id in &ids {
            tables.remove(id);
        }
        Ok(ids.len() as u64)
    }
}
