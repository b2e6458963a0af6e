//! Cases for the [`InteractionStore`] port, which stores each NATS operation as a row and a log of
//! entries.
//!
//! A commit appends one entry if the revision is the expected one. The *invocation* is the unique
//! id derived from the caller's idempotency key, and the *closure digest* identifies the contract
//! files. A row without `due_ms` is settled. Rows without a name are never listed, so the purge
//! case clears its names to stay out of the listing case.
#![forbid(unsafe_code)]

use futures_util::future::join_all;
use nats_core::ports::{Commit, Committed, InteractionStore, ListFilter, Summary};

const HOUR_MS: u64 = 3_600_000;
/// A time, in epoch milliseconds, that is both overdue and old enough to purge.
const LONG_AGO_MS: u64 = 1;
/// The years 2020 to 2286 in epoch milliseconds. A time in another unit is outside this range.
const PLAUSIBLE_NOW_MS: std::ops::Range<u64> = 1_600_000_000_000..10_000_000_000_000;

/// Runs every case on one empty store.
pub async fn check_store(store: &dyn InteractionStore) {
    purges_only_old_settled_operations(store).await;
    lists_pages_newest_first(store).await;
    appends_entries_and_replaces_them_with_a_snapshot(store).await;
    saves_one_of_several_concurrent_commits(store).await;
    gives_an_invocation_to_one_operation(store).await;
    hands_out_each_due_operation_once(store).await;
}

/// A commit that appends `entry` if the operation's revision, its number of commits, is `expected`.
/// An `expected` of 0 creates the operation.
fn change(id: &str, expected: u64, entry: &str) -> Commit {
    Commit {
        summary: Summary {
            id: id.to_owned(),
            name: "inspect".to_owned(),
            closure_digest: "other".to_owned(),
            state: "RUNNING".to_owned(),
            created_ms: LONG_AGO_MS,
            updated_ms: LONG_AGO_MS,
            due_ms: Some(LONG_AGO_MS),
        },
        expected,
        invocation: id.to_owned(),
        entry: entry.to_owned(),
        snapshot: expected == 0,
    }
}

async fn commit(store: &dyn InteractionStore, change: &Commit) -> Committed {
    store.commit(change).await.expect("store call")
}

async fn save(store: &dyn InteractionStore, change: &Commit) {
    assert_eq!(commit(store, change).await, Committed::Saved, "{change:?}");
}

/// The operation's revision (0 if it does not exist), and its entries after the revision `after`.
async fn load(store: &dyn InteractionStore, id: &str, after: u64) -> (u64, Vec<String>) {
    let loaded = store.load(id, after).await.expect("store call");
    (loaded.revision, loaded.entries)
}

/// The store's clock, which every load reports.
async fn now_ms(store: &dyn InteractionStore) -> u64 {
    let now = store.load("", 0).await.expect("store call").now_ms;
    assert!(PLAUSIBLE_NOW_MS.contains(&now), "{now} is not in epoch milliseconds");
    now
}

async fn purges_only_old_settled_operations(store: &dyn InteractionStore) {
    let now = now_ms(store).await;
    for (id, updated_ms, due_ms) in [
        ("old-1", LONG_AGO_MS, None),
        ("old-2", LONG_AGO_MS, None),
        ("recent", now, None),
        ("open", LONG_AGO_MS, Some(LONG_AGO_MS)),
    ] {
        let mut row = change(id, 0, "first");
        (row.summary.updated_ms, row.summary.due_ms) = (updated_ms, due_ms);
        row.summary.name.clear();
        save(store, &row).await;
    }

    // Each call deletes one of the two old, settled operations.
    let limit = 1;
    for purged in [1, 1, 0] {
        assert_eq!(store.purge(HOUR_MS, limit).await.expect("purged"), purged);
    }

    for (id, revision) in [("old-1", 0), ("old-2", 0), ("recent", 1), ("open", 1)] {
        let (stored_revision, _) = load(store, id, 0).await;
        assert_eq!(stored_revision, revision, "{id}");
    }

    // The id and the invocation are free again, and no old entry is left.
    let mut again = change("old-1", 0, "again");
    again.summary.name.clear();
    save(store, &again).await;
    assert_eq!(load(store, "old-1", 0).await, (1, vec!["again".to_owned()]));
}

async fn lists_pages_newest_first(store: &dyn InteractionStore) {
    let mut rows = Vec::new();
    struct Operation {
        id: &'static str,
        created_ms: u64,
        state: &'static str,
        due_ms: Option<u64>,
    }

    // These are in the expected order: descending by creation time, then by the bytes of the id,
    // which puts `a` before `B` whatever the database's collation. Any `due_ms` means unsettled.
    for Operation { id, created_ms, state, due_ms } in [
        Operation { id: "b", created_ms: 30, state: "RUNNING", due_ms: Some(7) },
        Operation { id: "a", created_ms: 20, state: "FAILED", due_ms: Some(7) },
        Operation { id: "B", created_ms: 20, state: "FAILED", due_ms: None },
        Operation { id: "c", created_ms: 10, state: "SUCCEEDED", due_ms: None },
    ] {
        let mut row = change(id, 0, "");
        row.summary = Summary { created_ms, state: state.to_owned(), due_ms, ..row.summary };
        save(store, &row).await;
        rows.push(row.summary);
    }

    let all = ListFilter { limit: 10, ..ListFilter::default() };
    for (filter, expected) in [
        (all.clone(), &rows[..]),
        (ListFilter { limit: 2, ..all.clone() }, &rows[..2]),
        // The cursor is the creation time and id of the second row.
        (ListFilter { after: Some((20, "a".to_owned())), ..all.clone() }, &rows[2..]),
        (ListFilter { state: Some("FAILED".to_owned()), ..all.clone() }, &rows[1..3]),
        (ListFilter { unsettled: true, ..all.clone() }, &rows[..2]),
    ] {
        assert_eq!(store.list(&filter).await.expect("listed"), expected, "{filter:?}");
    }
}

async fn appends_entries_and_replaces_them_with_a_snapshot(store: &dyn InteractionStore) {
    // The store must preserve any text, of any size.
    let special_characters = r#"{"text":"it's \u0000 한"}"#.to_owned();
    let two_mebibytes = "x".repeat(2 * 1024 * 1024);
    let entries = [special_characters, two_mebibytes, "third".to_owned()];
    assert_eq!(load(store, "log", 0).await, (0, vec![]));
    assert_eq!(commit(store, &change("log", 1, "early")).await, Committed::Conflict);

    for (expected, entry) in (0..).zip(&entries) {
        save(store, &change("log", expected, entry)).await;
    }

    // The revision is now 3, so any other expectation conflicts.
    for stale in [0, 2, 4] {
        assert_eq!(commit(store, &change("log", stale, "stale")).await, Committed::Conflict);
    }

    for after in 0..=4 {
        let rest = entries.iter().skip(after).cloned().collect();
        // `assert_eq!` would print the large entry.
        assert!(load(store, "log", after as u64).await == (3, rest), "after {after}");
    }

    // The snapshot at revision 4 replaces all earlier entries, so any older reader receives it.
    save(store, &Commit { snapshot: true, ..change("log", 3, "all") }).await;
    save(store, &change("log", 4, "fifth")).await;
    for after in [0, 2, 3] {
        assert_eq!(
            load(store, "log", after).await,
            (5, vec!["all".to_owned(), "fifth".to_owned()])
        );
    }
}

async fn saves_one_of_several_concurrent_commits(store: &dyn InteractionStore) {
    for expected in 0..3 {
        let changes: Vec<_> =
            (0..8).map(|writer| change("race", expected, &writer.to_string())).collect();
        let outcomes = join_all(changes.iter().map(|change| commit(store, change))).await;
        let saved =
            changes.iter().zip(outcomes).filter(|(_, outcome)| *outcome == Committed::Saved);
        let saved: Vec<_> = saved.map(|(change, _)| change.entry.clone()).collect();
        assert_eq!(saved.len(), 1);
        assert_eq!(load(store, "race", expected).await, (expected + 1, saved));
    }
}

async fn gives_an_invocation_to_one_operation(store: &dyn InteractionStore) {
    let claim = |id: &str, expected| Commit {
        invocation: "key".to_owned(),
        ..change(id, expected, "claim")
    };
    let ids = ["key-1", "key-2", "key-3", "key-4"];
    for id in ids {
        save(store, &change(id, 0, "early")).await;
    }

    // Of four concurrent claims to the invocation `key`, one wins. A new operation cannot take it.
    let claims = ids.map(|id| claim(id, 1));
    let outcomes = join_all(claims.iter().map(|claim| commit(store, claim))).await;
    assert_eq!(outcomes.iter().filter(|outcome| **outcome == Committed::Saved).count(), 1);
    assert_eq!(commit(store, &claim("key-5", 0)).await, Committed::Conflict);
    assert_eq!(load(store, "key-5", 0).await, (0, vec![]));
}

async fn hands_out_each_due_operation_once(store: &dyn InteractionStore) {
    let later = now_ms(store).await + HOUR_MS;
    let due = |id: &str, expected, due_ms| {
        let mut row = change(id, expected, "");
        (row.summary.closure_digest, row.summary.due_ms) = ("ours".to_owned(), due_ms);
        row
    };

    for (id, due_ms) in [
        ("third", Some(3)),
        ("first", Some(1)),
        ("second", Some(2)),
        ("later", Some(later)),
        ("never", None),
    ] {
        save(store, &due(id, 0, due_ms)).await;
    }

    // `take_due` returns the due operations of one closure digest, earliest first, and postpones
    // them by the given time. Of four concurrent calls, only one gets the remaining operation.
    let take = async |limit| store.take_due("ours", limit, HOUR_MS).await.expect("taken");
    assert!(take(0).await.is_empty());
    assert_eq!(take(2).await, ["first", "second"]);
    assert_eq!(join_all((0..4).map(|_| take(10))).await.concat(), ["third"]);

    // Postponing leaves the revision alone, and the next commit sets the time again.
    save(store, &due("first", 1, Some(1))).await;
    assert_eq!(take(10).await, ["first"]);
}
