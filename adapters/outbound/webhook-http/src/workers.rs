//! Builds the request for a *worker*: an application process that takes its events from the
//! database instead of over HTTP. It has the headers and the body of a webhook request, so that the
//! client libraries parse both alike.

use crate::metadata;
use application_core::inbox::ports::{AttemptInfo, Received, WorkerRequest};
use library_http::header::HeaderMap;
use serde_json::{Map, Value};

/// The request for one event, with its headers as a JSON object. `destination` goes into the body
/// of a record that names no destination itself. `forwarded` names the record headers to pass on.
pub fn worker_request(
    event: &Received,
    info: AttemptInfo,
    destination: &str,
    forwarded: &[String],
) -> WorkerRequest {
    let mut metadata = HeaderMap::new();
    metadata::add(&mut metadata, event, forwarded);
    metadata::add_attempt(&mut metadata, info);

    let id_and_trace = [
        ("webhook-id", Some(event.event_id.as_str())),
        ("traceparent", event.record.headers.traceparent.as_deref()),
        ("tracestate", event.record.headers.tracestate.as_deref()),
    ];
    let headers = metadata
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().ok()))
        .chain(id_and_trace);
    let headers: Map<_, _> =
        headers.filter_map(|(name, value)| Some((name.to_owned(), value?.into()))).collect();
    WorkerRequest {
        headers: Value::Object(headers).to_string(),
        body: event.envelope(destination).into_owned(),
    }
}
