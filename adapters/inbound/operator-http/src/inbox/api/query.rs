//! Validates the query of a list of held or retrying records.

use crate::api::problem::ApiError;
use crate::api::request::{optional, variant};
use application_core::operator::ports::records::{RecordCursor, RecordSearch};
use domain_core::identity::ConsumerId;
use domain_core::inbox::TroubleClass;
use library_operator_api::inbox::HeldRecords;
use library_operator_api::records::RecordQuery;

/// Converts the query parameters to the store's search. A malformed cursor starts at the beginning.
pub(super) fn search(query: RecordQuery) -> Result<RecordSearch, ApiError> {
    // The search takes these filters as text, so they are only validated.
    optional("subscription", query.subscription.clone().map(ConsumerId::parse))?;
    for (name, text) in [("contract", &query.contract), ("record", &query.record)] {
        if text.iter().any(|text| text.contains(char::is_control)) {
            return Err(ApiError::invalid(format!("/{name}: must not contain control characters")));
        }
    }

    // A failure is an HTTP status, such as `HTTP_500`, `POSTPONED`, or else a failure class.
    if let Some(failure) = &query.failure
        && failure != "POSTPONED"
        && failure.strip_prefix("HTTP_").is_none_or(|status| status.parse::<u16>().is_err())
    {
        variant("failure", TroubleClass::ALL, failure)?;
    }

    let record = query.record.map(|id| id.parse()).transpose();
    let after = query.cursor.and_then(|cursor| {
        let (since, serial) = cursor.split_once('-')?;
        Some(RecordCursor { since: since.parse().ok()?, serial: serial.parse().ok()? })
    });

    Ok(RecordSearch {
        record: record
            .map_err(|_| ApiError::invalid("/record: must be CONSUMER:TOPIC:PARTITION:OFFSET"))?,
        subscription: query.subscription,
        contract: query.contract,
        failure: query.failure,
        after: after.unwrap_or_default(),
        limit: query.limit.unwrap_or(HeldRecords::MOST),
    })
}

/// Formats a position in the list as the `cursor` parameter that [`search`] parses.
pub(super) fn cursor(RecordCursor { since, serial }: RecordCursor) -> String {
    format!("{since}-{serial}")
}
