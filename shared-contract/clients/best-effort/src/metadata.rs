//! The optional fields of an event.

use domain_core::hashing::Sha256Digest;
use domain_core::identity::{CausationId, CorrelationId, EventId, TenantId, TenantMode};

/// The optional fields of an event. They have the same limits as in the outbox.
#[derive(Debug, Clone, Default)]
pub struct Metadata {
    /// The event's id; a new UUID version 7 by default.
    pub event_id: Option<String>,
    /// Groups the events of one workflow; the event's id by default.
    pub correlation_id: Option<String>,
    /// The id of the command or event that caused this event.
    pub causation_id: Option<String>,
    /// The tenant.
    pub tenant_id: Option<String>,
    /// The W3C `traceparent` header.
    pub traceparent: Option<String>,
    /// The W3C `tracestate` header.
    pub tracestate: Option<String>,
}

impl Metadata {
    /// A copy whose correlation and causation ids are valid.
    pub(crate) fn normalized(&self) -> Self {
        Self {
            correlation_id: self.correlation_id.as_deref().map(normalize_request_id),
            causation_id: self.causation_id.as_deref().map(normalize_request_id),
            ..self.clone()
        }
    }

    /// Names every invalid field, but not its value.
    pub(crate) fn check(&self, tenants: TenantMode) -> Result<(), String> {
        let ids = [
            self.event_id.clone().and_then(|id| EventId::parse(id).err()),
            self.correlation_id.clone().and_then(|id| CorrelationId::parse(id).err()),
            self.causation_id.clone().and_then(|id| CausationId::parse(id).err()),
            self.tenant_id.clone().and_then(|id| TenantId::parse(id).err()),
        ];
        let mut problems: Vec<_> = ids.iter().flatten().map(ToString::to_string).collect();
        problems.extend(tenants.refusal(self.tenant_id.is_some()).map(str::to_owned));
        if problems.is_empty() { Ok(()) } else { Err(problems.join("; ")) }
    }
}

/// Keeps a valid id. An invalid one becomes its first 64 characters, sanitized, and 16 hex digits
/// of its SHA-256, which keep different ids apart.
///
/// An outbox append stores the same id; `golden/request-ids.json` keeps the two equal.
fn normalize_request_id(id: &str) -> String {
    if CorrelationId::parse(id).is_ok() {
        return id.to_owned();
    }
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._:-".contains(c);
    let start = id.chars().take(64).skip_while(|c| !c.is_ascii_alphanumeric());
    let prefix: String = start.map(|c| if allowed(c) { c } else { '_' }).collect();
    let separator = if prefix.is_empty() { "" } else { "-" };
    // An append replaces NUL before the database hashes the id.
    let hash = Sha256Digest::of(id.replace('\0', "\u{fffd}").as_bytes()).to_hex();
    format!("{prefix}{separator}{hash:.16}")
}
