//! An event-sourced register of asset owners.
//!
//! `cargo run -p outbound-journal --example owners -- owners.journal "Ada Lovelace" "Acme Ltd"`
//!
//! Registers the named owners and lists all owners in the journal. A consumer rebuilds the list
//! from the file on each start. It welcomes only the owners registered while it is online, so a
//! replay repeats no side effect.
#![forbid(unsafe_code)]

use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use domain_core::instant::OccurredAt;
use outbound_journal::facts::{self, AssetOwnerRegistered, AssetOwnerType, Occurrence};
use outbound_journal::subscription::{ConsumerError, Filter, SubscriptionState};
use outbound_journal::{
    AppendOutcome, Consumer, Event, Journal, Limits, Sequence, SubscribeOptions,
};
use uuid::Uuid;

/// The names of all owners, in the order of their registration.
#[derive(Default)]
struct Owners {
    names: Mutex<Vec<String>>,
    online: AtomicBool,
}

impl Consumer for Owners {
    fn apply(&self, sequence: Sequence, event: &dyn Event) -> Result<(), ConsumerError> {
        let owner = event
            .downcast_ref::<AssetOwnerRegistered>()
            .ok_or("the filter lets owners through alone")?;
        let mut names = self.names.lock().unwrap_or_else(PoisonError::into_inner);
        names.push(owner.name.clone());
        if self.online.load(Ordering::Relaxed) {
            println!("record {sequence}: welcome, {}", owner.name);
        }
        Ok(())
    }

    /// Called once, when the replay is complete.
    fn online(&self) -> Result<(), ConsumerError> {
        self.online.store(true, Ordering::Relaxed);
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let path = arguments.next().ok_or("usage: owners JOURNAL_FILE [NAME]...")?;
    let journal = Journal::open(Path::new(&path), facts::registry(), Limits::default())?;

    let owners = Arc::new(Owners::default());
    let options = SubscribeOptions {
        filter: Filter::only::<AssetOwnerRegistered>(),
        ..SubscribeOptions::default()
    };
    let subscription = journal.subscribe(owners.clone(), options)?;

    // The replay runs on its own thread. An owner that is registered before it ends would count as
    // part of it, and would not be welcomed.
    while subscription.state() == SubscriptionState::CatchingUp {
        #[expect(clippy::disallowed_methods, reason = "this program has no async runtime")]
        std::thread::sleep(Duration::from_millis(1));
    }

    for name in arguments {
        let outcome = journal.append_event(&registered(name)?).wait();
        if !matches!(outcome, AppendOutcome::Committed { .. }) {
            return Err(format!("not committed: {outcome:?}").into());
        }
    }

    // The appends are durable, but the list includes them only once the subscription has caught up.
    if let Some(last) = journal.head().sequence() {
        subscription.barrier(last)?;
    }

    let names = owners.names.lock().unwrap_or_else(PoisonError::into_inner);
    println!("{} owners: {}", names.len(), names.join(", "));
    Ok(())
}

fn registered(name: String) -> Result<AssetOwnerRegistered, Box<dyn Error>> {
    let now: Duration = UNIX_EPOCH.elapsed()?;
    let seconds = i64::try_from(now.as_secs())?;
    Ok(AssetOwnerRegistered {
        occurrence: Occurrence::at(OccurredAt::new(seconds, now.subsec_nanos())?),
        asset_owner_id: Uuid::new_v4(),
        asset_owner_type: if name.ends_with("Ltd") {
            AssetOwnerType::LegalPerson
        } else {
            AssetOwnerType::NaturalPerson
        },
        name,
    })
}
