//! A *compensation* replaces a failed event with a new one. This file validates an operator's own
//! replacement, and previews the bulk action that re-appends many events: invalid ones under a
//! newer contract version, or expired ones (`TOO_OLD`) as they are.
//! `R__04_operator_compensation.sql` has the replacement itself.
//!
//! Invariant: payloads and published schemas never change, so an event that was validated at the
//! preview stays valid.

use super::{audit, bulk};
use crate::columns::from_row;
use crate::errors::{Fault, Result};
use crate::store::Tx;
use application_core::operator::actions::{Invocation, Rejection};
use application_core::operator::ports::failures::FailingField;
use application_core::operator::ports::{ActionContext, Filter, OperatorAction, Refusal, rows};
use domain_core::delivery::Disposition;
use domain_core::envelope::Envelope;
use domain_core::failure::FailureClass;
use domain_core::identity::{CommandId, EventId, TenantScope};
use domain_core::instant::DatabaseInstant;
use serde_json::{Value, json};
use shared_contract::json;
use shared_contract::schema::Schema;
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

/// The most failed events in one preview.
const MAX_EVENTS: i32 = 200_000;
/// The most expired events in one preview.
/// It also limits their successors: expired events parked behind them.
const MAX_EXPIRED: i32 = 50_000;
/// How long a preview validates.
/// Other operator actions wait meanwhile, and time out after nine seconds.
const MAX_TIME: Duration = Duration::from_secs(5);
const PAGE_EVENTS: usize = 1_000;
const PAGE_BYTES: i64 = 8 << 20;

// Why events cannot be replaced. Each completes "N of the events, because ...".
const CORRUPT: &str = "their stored envelopes are corrupt";
const MAYBE_SENT: &str = "consumers may already have them";
const OTHER_ROUTE: &str =
    "the new version has another destination, aggregate type or tombstone setting";

/// A published version of a contract.
struct Version {
    payload_version: i32,
    destination: String,
    aggregate_type: String,
    tombstone: bool,
    schema: String,
}
from_row!(Version: payload_version, destination, aggregate_type, tombstone, schema);

/// All versions of a contract, with their compiled schemas.
struct Versions(BTreeMap<i32, (Version, Result<Schema, String>)>);

/// An event of an older contract version that may need replacing. Either it has `failed`
/// validation, or it is still pending or parked and could fail once the relay checks it.
/// `maybe_sent` means that consumers may already have it.
struct Candidate {
    event_position: i64,
    failed: bool,
    maybe_sent: bool,
    bytes: i32,
    delivery_generation: i64,
    row_version: i64,
}
from_row!(Candidate: event_position, failed, maybe_sent, bytes, delivery_generation, row_version);

/// An event's stored envelope, which is `None` if it does not match its hash.
struct Stored {
    event_position: i64,
    payload_version: i32,
    prevalidated: bool,
    envelope: Option<Vec<u8>>,
}
from_row!(Stored: event_position, payload_version, prevalidated, envelope);

/// The candidates, sorted into the `items` that will be replaced and those that cannot be.
#[derive(Default)]
struct Selected<'c> {
    items: Vec<&'c Candidate>,
    /// The new version's validation errors, one for each event.
    invalid: Vec<String>,
    /// The numbers of the other invalid events that cannot be replaced, by reason.
    unsuitable: BTreeMap<&'static str, u64>,
}

/// Whether the relay will accept an event's payload.
/// The transaction must have audited the compensation.
pub(super) async fn is_valid(tx: &mut Tx, id: &EventId) -> Result<bool> {
    let find = "SELECT position, contract_id FROM countersign.outbox_status WHERE event_id = $1";
    let find = sqlx::query(find).bind(id.as_str());
    let Some((position, contract)) = tx.optional::<(i64, String)>(find).await? else {
        return Ok(false);
    };

    let versions = Versions::load(tx, &contract).await?;
    let stored = envelopes(tx, vec![position]).await?;
    Ok(stored.values().any(|event| {
        let is_accepted =
            |payload| event.prevalidated || versions.check(event.payload_version, payload).is_ok();
        event.payload().is_some_and(is_accepted)
    }))
}

/// Creates the bulk action `id` and selects its events, without replacing any yet.
/// Returns their counts.
pub(super) async fn preview(
    tx: &mut Tx,
    id: &CommandId,
    context: &ActionContext,
    action: &Invocation,
) -> Result<Result<Value, Rejection>> {
    let contract = action.subject();
    let target = integer_option(action, "toVersion");
    let class = match target {
        Some(_) => FailureClass::InvalidPayload,
        None => FailureClass::TooOld,
    };
    let requested_class = match action.option("failure") {
        Some(name) => FailureClass::from_name(name),
        None => Some(FailureClass::InvalidPayload),
    };
    if requested_class != Some(class) {
        let message = "Give either a new version (`--to-version`) for invalid payloads, or `--failure TOO_OLD` for expired events. Requeue events with other failures.";
        return Ok(Err(Rejection::NotAllowed(message.to_owned())));
    }

    if tx.exists(sqlx::query("SELECT WHERE countersign.has_cdc_guard()")).await? {
        let message = "Events cannot be replaced while a production CDC connector exists. Under polling, run `countersign cdc remove` first.";
        return Ok(Err(Rejection::NotAllowed(message.to_owned())));
    }
    let filter = filter(tx, action, class).await?;
    if !create(tx, id, action, &filter).await? {
        return Ok(Err(Refusal::Conflict.into()));
    }

    match target {
        Some(target) => select_invalid(tx, id, context, contract, target).await,
        None => select_expired(tx, id, context, contract).await,
    }
}

/// What a selection of expired events does not include.
struct Expired {
    /// The events that may have been sent.
    left_out: i64,
    /// Some of their ids.
    examples: Vec<String>,
    /// Whether the selection stopped at its limit.
    more: bool,
}
from_row!(Expired: left_out, examples, more);

/// Selects the expired events that were never sent.
async fn select_expired(
    tx: &mut Tx,
    id: &CommandId,
    context: &ActionContext,
    contract: &str,
) -> Result<Result<Value, Rejection>> {
    let select = sqlx::query("SELECT * FROM countersign.select_expired($1, $2, $3)");
    let Expired { left_out, examples, more } =
        tx.one(select.bind(id.as_str()).bind(contract).bind(MAX_EXPIRED)).await?;
    let excluded = (left_out > 0).then(|| {
        format!(
            "{left_out} of the events, because {MAYBE_SENT} (starting with {})",
            examples.join(", ")
        )
    });

    let mut outcome = json!({ "contract": contract, "failure": FailureClass::TooOld.as_str() });
    add_counts(tx, id, &mut outcome).await?;
    if outcome["matched"] == 0 {
        return Ok(Err(Rejection::NotAllowed(match excluded {
            None => "No matching event of this contract has failed with TOO_OLD. \
                     Check `countersign events causes`."
                .to_owned(),
            Some(excluded) => format!("No event can be re-appended: {excluded}."),
        })));
    }

    audit_selection(tx, id, context, &outcome).await?;
    outcome["excluded"] = excluded.as_slice().into();
    outcome["more"] = more.into();
    Ok(Ok(outcome))
}

/// Selects the invalid events that the version `target` accepts.
async fn select_invalid(
    tx: &mut Tx,
    id: &CommandId,
    context: &ActionContext,
    contract: &str,
    target: i32,
) -> Result<Result<Value, Rejection>> {
    let versions = Versions::load(tx, contract).await?;
    if !versions.0.contains_key(&target) {
        return Ok(Err(Rejection::NotFound(format!(
            "Version {target} of this contract is not published. Check the name, and run `countersign contracts publish`."
        ))));
    }
    if super::retired_contracts::is_retired(tx, contract, target).await? == Some(true) {
        return Ok(Err(Rejection::NotAllowed(format!(
            "Version {target} of this contract is retired. Choose another, or run `countersign contracts unretire {contract}.v{target}`."
        ))));
    }

    let find = sqlx::query("SELECT * FROM countersign.compensation_candidates($1, $2, $3, $4)");
    let candidates: Vec<Candidate> =
        tx.all(find.bind(contract).bind(target).bind(MAX_EVENTS).bind(id.as_str())).await?;
    let mut outcome = json!({ "contract": contract, "toVersion": target });
    audit_selection(tx, id, context, &outcome).await?;

    // Validate a page at a time, until the time is up. The operator repeats the action for the
    // rest.
    let started = Instant::now();
    let mut selected = Selected::default();
    let mut rest = &candidates[..];
    while !rest.is_empty() && started.elapsed() < MAX_TIME {
        let page;
        (page, rest) = rest.split_at(page_length(rest.iter().map(|candidate| candidate.bytes)));
        let stored = envelopes(tx, page.iter().map(|event| event.event_position).collect()).await?;
        for candidate in page {
            // An event that is absent has just been erased.
            if let Some(event) = stored.get(&candidate.event_position) {
                selected.add(candidate, event, &versions, target);
            }
        }
    }

    let excluded = selected.describe_excluded(&versions, target);
    if selected.items.is_empty() {
        return Ok(Err(Rejection::NotAllowed(if excluded.is_empty() {
            format!(
                "No matching event of this contract has an invalid payload under a version below {target}. Check `countersign events causes`."
            )
        } else {
            format!("No event can be re-appended: {}.", excluded.join("; "))
        })));
    }

    save_items(tx, id, &selected.items).await?;
    add_counts(tx, id, &mut outcome).await?;
    let failed = candidates.iter().filter(|candidate| candidate.failed).count();
    outcome["excluded"] = excluded.into();
    outcome["more"] = (!rest.is_empty() || i32::try_from(failed) == Ok(MAX_EVENTS)).into();
    Ok(Ok(outcome))
}

/// Audits the preview, which `envelopes_to_validate` requires before it returns payloads. To keep
/// the lock order, it first locks the `command_session` row under which all operator actions are
/// recorded.
async fn audit_selection(
    tx: &mut Tx,
    id: &CommandId,
    context: &ActionContext,
    details: &Value,
) -> Result<()> {
    let lock = "SELECT FROM countersign.command_session WHERE session = $1 FOR NO KEY UPDATE";
    tx.execute(sqlx::query(lock).bind(OperatorAction::SESSION)).await?;
    audit::write(tx, &context.entry("select_compensation", id.as_str(), details)).await?;
    Ok(())
}

/// The failed events that the operator asked for.
async fn filter(tx: &mut Tx, action: &Invocation, class: FailureClass) -> Result<Filter> {
    let micros = sqlx::query("SELECT (extract(epoch FROM $1::timestamptz) * 1000000)::bigint");
    let before: Option<i64> = tx.scalar(micros.bind(action.option("before"))).await?;
    let tenant = action.option("tenant").map(TenantScope::from_stored).transpose();
    let tenant = tenant.map_err(|error| Fault::Refused(error.to_string()))?;
    Ok(Filter {
        class: Some(class),
        contract: action.subject().parse().ok(),
        aggregate: action.option("aggregate").and_then(|id| id.parse().ok()),
        tenants: tenant.map(|tenant| vec![tenant]),
        before: before.map(DatabaseInstant::from_epoch_micros),
        ..Filter::default()
    })
}

fn integer_option(action: &Invocation, option: &str) -> Option<i32> {
    action.option(option)?.parse().ok()
}

/// Inserts the bulk action, without items. Returns `false` if its id is already in use.
async fn create(tx: &mut Tx, id: &CommandId, action: &Invocation, filter: &Filter) -> Result<bool> {
    let mut filter = filter.facts();
    filter["toVersion"] = integer_option(action, "toVersion").into();
    let create = sqlx::query(bulk::CREATE)
        .bind(id.as_str())
        .bind(Disposition::Compensate.as_str())
        .bind(filter.to_string())
        .bind(i64::from(integer_option(action, "canary").unwrap_or(0)))
        .bind(i64::from(integer_option(action, "rate").unwrap_or(0)));
    Ok(tx.execute(create).await? > 0)
}

async fn save_items(tx: &mut Tx, id: &CommandId, items: &[&Candidate]) -> Result<()> {
    let column =
        |value: fn(&Candidate) -> i64| items.iter().map(|item| value(item)).collect::<Vec<_>>();
    let insert = "INSERT INTO countersign.outbox_bulk_item (bulk_id, position, delivery_generation, row_version) \
                  SELECT $1, * FROM unnest($2::bigint[], $3::bigint[], $4::bigint[])";
    let insert = sqlx::query(insert)
        .bind(id.as_str())
        .bind(column(|item| item.event_position))
        .bind(column(|item| item.delivery_generation))
        .bind(column(|item| item.row_version));
    tx.execute(insert).await?;
    Ok(())
}

/// Saves the size of the selection, and adds it and the id to the outcome.
async fn add_counts(tx: &mut Tx, id: &CommandId, outcome: &mut Value) -> Result<()> {
    let counts = sqlx::query(include_str!("sql/bulk_effect.sql")).bind(id.as_str());
    let counts = rows::bulk_counts(tx.fetch(counts).await?.row()?)?;
    counts.add_to(outcome);
    outcome["bulkId"] = id.as_str().into();
    Ok(())
}

/// How many envelopes of these sizes to load at once; at least one.
fn page_length(sizes: impl Iterator<Item = i32>) -> usize {
    let mut bytes = 0;
    let fits = |size: &i32| {
        let before = bytes;
        bytes += i64::from(*size);
        before < PAGE_BYTES
    };
    sizes.take(PAGE_EVENTS).take_while(fits).count()
}

async fn envelopes(tx: &mut Tx, positions: Vec<i64>) -> Result<HashMap<i64, Stored>> {
    let read = sqlx::query("SELECT * FROM countersign.envelopes_to_validate($1)");
    let stored = tx.all::<Stored>(read.bind(positions)).await?.into_iter();
    Ok(stored.map(|event| (event.event_position, event)).collect())
}

impl Stored {
    /// `None` if the envelope is corrupt.
    fn payload(&self) -> Option<&str> {
        let document = str::from_utf8(self.envelope.as_ref()?).ok()?;
        Some(Envelope::read(document).ok()?.payload)
    }
}

impl Versions {
    async fn load(tx: &mut Tx, contract: &str) -> Result<Self> {
        let read = "SELECT payload_version, destination, aggregate_type, tombstone, schema \
                      FROM countersign.outbox_contract WHERE contract_id = $1";
        let mut versions = BTreeMap::new();
        for version in tx.all::<Version>(sqlx::query(read).bind(contract)).await? {
            let schema = Schema::compile(&version.schema).map_err(|error| error.to_string());
            versions.insert(version.payload_version, (version, schema));
        }
        Ok(Self(versions))
    }

    /// Validates a payload as the relay does.
    fn check(&self, version: i32, payload: &str) -> Result<(), String> {
        let (_, schema) = self.0.get(&version).ok_or("the version is not published")?;
        let payload = json::read(payload.as_bytes(), json::MAXIMUM_DEPTH)
            .map_err(|error| error.to_string())?;
        let checked = schema.as_ref()?.check(&payload);
        checked.map_err(|findings| findings.to_string())
    }

    /// Whether two versions give an event the same ordering key and the same kind of record.
    fn have_same_route(&self, one: i32, other: i32) -> bool {
        let route = |version| {
            let (version, _) = self.0.get(&version)?;
            Some((&version.destination, &version.aggregate_type, version.tombstone))
        };
        route(one) == route(other)
    }
}

impl<'c> Selected<'c> {
    fn add(&mut self, candidate: &'c Candidate, event: &Stored, versions: &Versions, target: i32) {
        let own_version = event.payload_version;
        let obstacle = match event.payload() {
            None => CORRUPT,
            // The event is valid under its own version, so the relay will deliver it and it needs
            // no replacement.
            Some(payload) if !candidate.failed && versions.check(own_version, payload).is_ok() => {
                return;
            }
            Some(_) if candidate.maybe_sent => MAYBE_SENT,
            Some(_) if !versions.have_same_route(own_version, target) => OTHER_ROUTE,
            Some(payload) => {
                match versions.check(target, payload) {
                    Ok(()) => self.items.push(candidate),
                    Err(errors) => self.invalid.push(errors),
                }
                return;
            }
        };
        *self.unsuitable.entry(obstacle).or_insert(0) += 1;
    }

    /// Explains why events were left out.
    /// The text is stored permanently, so it names fields but quotes no error.
    fn describe_excluded(&self, versions: &Versions, target: i32) -> Vec<String> {
        let mut phrases = Vec::new();
        if !self.invalid.is_empty() {
            let schemas: String =
                versions.0.values().map(|(version, _)| version.schema.as_str()).collect();
            let fields = FailingField::tally(self.invalid.iter().map(String::as_str), &schemas);
            let fields: Vec<_> = fields.iter().map(ToString::to_string).collect();
            phrases.push(format!(
                "{} of the events, because version {target} rejects them too ({})",
                self.invalid.len(),
                fields.join(", ")
            ));
        }

        let others = self.unsuitable.iter();
        phrases.extend(
            others.map(|(reason, events)| format!("{events} of the events, because {reason}")),
        );
        phrases
    }
}
