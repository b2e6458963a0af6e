//! Renders replies and *updates*, the numbered entries of a session's history, as CloudEvents.
//!
//! Invariant: an update's event depends only on what was saved and on the store's identity, so it
//! is the same live and replayed, from any process. A command's input is never disclosed.

use domain_core::command::{Update, UpdateKind};
use domain_core::identity::SessionId;
use library_operator_api::timestamp;
use serde_json::{Value, json};
use sessions_core::{Refusal, payload};

/// A saved update as a CloudEvent. `source` identifies the store.
/// All sessions share `source`, so the event's id includes the session's.
pub(super) fn update(source: &str, session: &SessionId, update: &Update) -> Value {
    let kind = match update.kind {
        UpdateKind::Accepted => "command.accepted",
        UpdateKind::Application => "application",
        _ => "command.outcome",
    };
    let payload = match update.kind {
        UpdateKind::Accepted => json!({ "name": name(update) }),
        UpdateKind::Application => json!({ "name": name(update), "data": data(update) }),
        _ => outcome(update),
    };

    json!({
        "specversion": "1.0",
        "id": format!("{session}:{}", update.sequence),
        "source": source,
        "subject": session.as_str(),
        "type": "dasp.v1.update",
        "time": timestamp::format(update.written_at),
        "datacontenttype": "application/json",
        "data": {
            "session_id": session.as_str(),
            "sequence": update.sequence,
            "kind": kind,
            "command_id": update.command.as_str(),
            "payload": payload,
        },
    })
}

/// How a command ended.
pub(super) fn outcome(update: &Update) -> Value {
    let status = match update.kind {
        UpdateKind::Failed => "failed",
        UpdateKind::Uncertain => "uncertain",
        UpdateKind::Cancelled => "cancelled",
        _ => "completed",
    };

    let is_error = matches!(update.kind, UpdateKind::Failed | UpdateKind::Uncertain);
    let (output, error) = if is_error {
        (Value::Null, payload::readable_error(&update.data))
    } else {
        (data(update), Value::Null)
    };
    json!({ "status": status, "output": output, "error": error })
}

/// The reply to the request with the id `request`. `kind` ends its CloudEvents type.
pub(super) fn message(source: &str, kind: &str, request: &str, data: &Value) -> Value {
    json!({
        "specversion": "1.0",
        "id": uuid::Uuid::new_v4().to_string(),
        "source": source,
        "type": format!("dasp.v1.{kind}"),
        "datacontenttype": "application/json",
        "requestid": request,
        "data": data,
    })
}

/// A refusal as an error of DASP, the session protocol.
pub(super) fn error(refusal: &Refusal) -> Value {
    payload::error(refusal.code(), &refusal.to_string(), refusal.is_retryable())
}

fn name(update: &Update) -> &str {
    update.name.as_ref().map_or("unnamed", |name| name.as_str())
}

/// The update's saved data, converted to the JSON that the protocol allows.
fn data(update: &Update) -> Value {
    payload::readable(&update.data)
}
