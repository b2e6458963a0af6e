//! Decodes the wire format of a stored event, for the relay and for verification. A *layout* is a
//! format combined with custom headers or a registry schema. Each is loaded once and cached for the
//! life of the process.
//!
//! Invariant: a layout's name is a hash of its content, so a cached layout is valid in every
//! database and after a restore.

use crate::columns::{Columns, from_row};
use crate::errors::Fault;
use crate::store::Tx;
use application_core::wire::InvalidPayload;
use application_core::wire::{
    ContractFormat, DestinationFormat, Encoder, Encoders, EventFormat, Format, HeaderSet,
    KeySource, Layout,
};
use sqlx::postgres::PgRow;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The format columns of `outbox_relay_event` and `delivered.sql`.
pub(crate) struct FormatRow<'r> {
    /// Null for a plain envelope. The remaining columns apply only to other formats.
    wire_format: Option<&'r str>,
    /// Whether the record's key is the aggregate id instead of a hash.
    has_own_key: bool,
    event_type: Option<&'r str>,
    tombstone: bool,
}
from_row!(FormatRow<'r>: wire_format, has_own_key, event_type, tombstone);

/// Stands for a pinned schema that does not compile, so that only its own events fail.
#[derive(Debug)]
struct InvalidSchema(String);

impl Encoder for InvalidSchema {
    fn encode(&self, _payload: &str, _body: &mut Vec<u8>) -> Result<(), InvalidPayload> {
        Err(InvalidPayload(format!(
            "the registry schema of this contract version does not compile: {}. \
             Publish a new version, and compensate the event",
            self.0
        )))
    }
}

/// The layouts by name. They are never freed; there is one for each published revision that an
/// event has used.
fn layouts() -> MutexGuard<'static, BTreeMap<String, &'static Layout>> {
    static LAYOUTS: Mutex<BTreeMap<String, &'static Layout>> = Mutex::new(BTreeMap::new());
    LAYOUTS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Loads the layouts that these rows are the first to use.
pub(crate) async fn load_layouts(
    tx: &mut Tx,
    encoders: Option<Encoders>,
    rows: &[PgRow],
) -> Result<(), Fault> {
    for row in rows {
        let name: Option<&str> = Columns(row).get("wire_format")?;
        if let Some(name) = name.filter(|name| lookup(name).is_none()) {
            let layout = load(tx, encoders, name).await?;
            layouts().entry(name.to_owned()).or_insert_with(|| Box::leak(Box::new(layout)));
        }
    }
    Ok(())
}

/// Loads the layout `FORMAT[@HEADER_REVISION][#PIN_DIGEST]`. The revision identifies a set of
/// custom headers, and the digest a *pin*: the registry schema that was fixed for a contract
/// version.
async fn load(tx: &mut Tx, encoders: Option<Encoders>, name: &str) -> Result<Layout, Fault> {
    let (name, digest) = name.split_once('#').unwrap_or((name, ""));
    let (format, revision) = name.split_once('@').unwrap_or((name, ""));
    let format = Format::from_name(format).ok_or_else(unknown_format)?;
    let mut headers = BTreeMap::new();
    let mut schema = None;
    if !revision.is_empty() {
        let read = sqlx::query(
            "SELECT headers::text FROM countersign.outbox_header_set WHERE revision = $1",
        );
        headers = declarations(tx.fetch(read.bind(revision)).await?.scalar()?)?;
    }

    if !digest.is_empty() {
        let compile = encoders.ok_or_else(|| {
            Fault::Refused(
                "an event has a schema registry format; give the store its encoders".to_owned(),
            )
        })?;
        let read =
            sqlx::query("SELECT * FROM countersign.outbox_schema_pin WHERE digest = $1 LIMIT 1");
        let pin = super::pins::decode(tx.fetch(read.bind(digest)).await?.row()?.0)?;
        let encoder = compile(&pin.schema).unwrap_or_else(|reason| Box::new(InvalidSchema(reason)));
        schema = Some((pin.id, encoder));
    }
    Ok(Layout::new(format, HeaderSet::parse(&headers).map_err(Fault::Refused)?, schema))
}

/// Parses `outbox_header_set.headers`.
pub(super) fn declarations(json: &str) -> Result<BTreeMap<String, String>, Fault> {
    serde_json::from_str(json).map_err(|_| {
        Fault::Refused("table outbox_header_set has a value that is not a string".to_owned())
    })
}

/// A built-in format, or a layout that has been loaded.
pub(super) fn lookup(name: &str) -> Option<Format> {
    Format::from_name(name).or_else(|| layouts().get(name).copied().map(Format::Published))
}

fn unknown_format() -> Fault {
    Fault::Refused(
        "an event has a wire format that this release does not know; upgrade the relay".to_owned(),
    )
}

impl FormatRow<'_> {
    /// The event's format, once [`load_layouts`] has seen the row.
    pub(crate) fn decode(&self) -> Result<Option<EventFormat>, Fault> {
        let Some(name) = self.wire_format else {
            return Ok(None);
        };

        let format = lookup(name).ok_or_else(unknown_format)?;
        let key = if self.has_own_key { KeySource::AggregateId } else { KeySource::Hash };
        Ok(Some(EventFormat {
            destination: DestinationFormat { format, key },
            contract: ContractFormat {
                event_type: self.event_type.map(str::to_owned),
                tombstone: self.tombstone,
            },
        }))
    }
}
