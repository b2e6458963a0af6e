//! A fetched record, from the time when it is copied out of its source until it is decoded.

use application_core::inbox::ports::Record;
use contracts::Subscription;

/// A copied message. Copying must keep up with the network, so the slower decoding is a separate
/// step.
pub struct Copied {
    record: Record,
    /// Set until the record is decoded. *Envelopes*, the JSON documents in which the relay sends
    /// events, usually need no decoding.
    raw: Option<Raw>,
}

struct Raw {
    headers: Vec<(String, Option<Vec<u8>>)>,
    is_null: bool,
}

impl Copied {
    /// One of the relay's envelopes, whose other headers are not needed.
    pub fn envelope(record: Record) -> Self {
        Self { record, raw: None }
    }

    /// Any other record, with all its headers. `is_null` tells a missing value from an empty one.
    pub fn undecoded(
        record: Record,
        headers: Vec<(String, Option<Vec<u8>>)>,
        is_null: bool,
    ) -> Self {
        Self { record, raw: Some(Raw { headers, is_null }) }
    }

    /// The bytes that it occupies, including the undecoded headers.
    pub fn memory(&self) -> usize {
        let headers = self.raw.iter().flat_map(|raw| &raw.headers);
        let sizes = headers.map(|header| {
            let (name, value) = header;
            size_of_val(header) + name.len() + value.as_ref().map_or(0, Vec::len)
        });
        self.record.memory() + sizes.sum::<usize>()
    }

    pub fn decoded(&self) -> Option<&Record> {
        self.raw.is_none().then_some(&self.record)
    }

    /// Completes the record from its original headers, unless that was done before.
    pub(crate) fn decode(&mut self, subscription: &Subscription) -> &mut Record {
        if let Some(Raw { headers, is_null }) = self.raw.take() {
            let headers = headers.iter().map(|(name, value)| (name.as_bytes(), value.as_deref()));
            // The value is moved out first, so that cloning the record does not copy it.
            let value = std::mem::take(&mut self.record.value);
            self.record = subscription.capture(
                Record { value, ..self.record.clone() },
                headers.collect(),
                is_null,
            );
            self.record.value.shrink_to_fit();
        }
        &mut self.record
    }

    pub fn into_record(mut self, subscription: &Subscription) -> Record {
        self.decode(subscription);
        self.record
    }
}
