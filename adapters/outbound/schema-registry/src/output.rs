//! The JSON text of a decoded record, within a size limit.

use crate::error::BodyError;
use serde::Serialize;
use std::io;

/// The JSON may have a base size plus a multiple of its body's size, up to [`MAX_BYTES`].
const BASE_BYTES: usize = 16 << 10;
const BYTES_PER_BODY_BYTE: usize = 100;
const MAX_BYTES: usize = 8 << 20;

pub(crate) struct Output {
    json: Vec<u8>,
    limit: usize,
}

impl Output {
    /// The limit depends on the body, because a few bytes can declare any number of empty items.
    pub(crate) fn for_body(body: &[u8]) -> Self {
        Self {
            json: Vec::new(),
            limit: MAX_BYTES.min(BASE_BYTES + body.len() * BYTES_PER_BODY_BYTE),
        }
    }

    pub(crate) fn raw(&mut self, text: &str) -> Result<(), BodyError> {
        Ok(io::Write::write_all(self, text.as_bytes())?)
    }

    pub(crate) fn value(&mut self, value: impl Serialize) -> Result<(), BodyError> {
        serde_json::to_writer(self, &value).map_err(|error| BodyError::Output(error.into()))
    }

    /// Starts the next member of an open object.
    pub(crate) fn member(&mut self, name: &str) -> Result<(), BodyError> {
        if !self.json.ends_with(b"{") {
            self.raw(",")?;
        }
        self.value(name)?;
        self.raw(":")
    }

    pub(crate) fn finish(self) -> String {
        String::from_utf8(self.json).expect("JSON is UTF-8")
    }
}

impl io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.json.len() + bytes.len() > self.limit {
            return Err(io::Error::other(format!(
                "its JSON exceeds the limit of {} bytes",
                self.limit
            )));
        }
        self.json.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
