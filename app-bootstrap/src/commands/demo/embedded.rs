//! The demo without servers: SQLite holds the business tables and the outbox, and a journal (an
//! append-only file) is the broker. The crate `portfolio` is the sample application.

use super::account::Account;
use super::{Demo, commit, failure, relay};
use crate::runtime::process::ProcessTimer;
use anyhow::Context as _;
use application_core::clock::Timer as _;
use application_core::inbox::consume::Reading;
use application_core::inbox::ports::{Headers, Inbox as _, Record};
use contracts::Published;
use domain_core::identity::TenantMode;
use outbound_journal::broker::{EnvelopePublished, MAX_ENVELOPE_BYTES};
use outbound_persistence_sqlite::SqliteStore;
use portfolio::Business;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Commits, relays and consumes the input's events, and returns the report on them.
pub(super) async fn run(demo: Demo, input: &str) -> anyhow::Result<Account> {
    let temporary = tempfile::tempdir()?;
    let folder = demo.data_dir.unwrap_or_else(|| temporary.path().to_owned());
    std::fs::create_dir_all(&folder)
        .with_context(|| format!("cannot create directory {}", folder.display()))?;

    // Open the database and the journal, and register the application's event types.
    let file = folder.join("countersign.db");
    let journal = folder.join("events.journal");
    let store = Arc::new(
        SqliteStore::open(&file)
            .await
            .with_context(|| format!("cannot open {}", file.display()))?,
    );
    let published: Vec<_> = portfolio::contracts().iter().map(Into::into).collect();
    store.publish(&published, u32::try_from(MAX_ENVELOPE_BYTES)?, TenantMode::Optional).await?;
    let broker = Arc::new(crate::brokers::journal::open(&journal)?);

    // Commit the input and relay its events. With `--failure`, a first relay fails one of them.
    let business = Business::in_file(&file).await?;
    let refusals = commit(&business, input).await?;
    let contracts = Arc::new(Published::from_catalog(store.clone()));
    let mut incident = Vec::new();
    if demo.failure {
        relay(&store, Arc::new(failure::Rejecting(broker.clone())), contracts.clone()).await?;
        incident = failure::requeue(&business, &store).await?;
    }

    // The relay would retry forever after a write error, so that ends the demo.
    let journal_fails = async {
        while broker.journal().failure().is_none() {
            ProcessTimer.sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        relayed = relay(&store, broker.clone(), contracts) => relayed?,
        () = journal_fails => anyhow::bail!("cannot write to {}; check the disk and run the demo again", journal.display()),
    }

    // Consume the whole journal, and count how often each event is in it.
    // The inbox needs no room for records that cannot be applied, because none is held here.
    let max_stored = 0;
    let inbox = store.inbox(super::consumer()?, portfolio::effect_in_file(), max_stored);
    let subscription = portfolio::subscription();

    let mut reader = broker.journal().reader()?;
    let mut copies_by_id = BTreeMap::new();
    for offset in 0.. {
        let Some(record) = reader.next_record()? else {
            break;
        };

        let record = Record {
            topic: "journal".into(),
            partition: 0,
            offset,
            key: None,
            value: EnvelopePublished::read(&record)?.envelope,
            headers: Headers::default(),
            timestamp: None,
        };
        let Reading::Event(event) = subscription.read(record) else {
            anyhow::bail!("journal record {offset} is not a demo event; use an empty --data-dir");
        };

        *copies_by_id.entry(event.event_id.to_string()).or_default() += 1;
        inbox.apply(&[event]).await?;
    }

    let applied = business.applied().await?.unsigned_abs();
    let account = Account::of(&business, &*store, &copies_by_id, applied, refusals).await;
    store.close().await;
    let mut account = account?;
    account.incident = incident;
    Ok(account)
}
