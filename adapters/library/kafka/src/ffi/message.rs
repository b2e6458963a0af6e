//! Reads a message that librdkafka owns.
//! The wrapper's own header iterator panics at a name that is not UTF-8.

use super::{OK, Position, list, text};
use rdkafka::bindings::{
    rd_kafka_header_get_all, rd_kafka_header_get_last, rd_kafka_headers_t,
    rd_kafka_message_headers, rd_kafka_message_leader_epoch, rd_kafka_message_t,
    rd_kafka_message_timestamp,
};
use rdkafka::message::BorrowedMessage;
use std::ffi::{CString, c_void};
use std::marker::PhantomData;
use std::ptr::{null, null_mut};

/// The value of the message's last header of this name; `None` when there is none or its value is
/// null. Other headers may have names that are not UTF-8.
pub fn last_header<'m>(message: &'m BorrowedMessage<'_>, name: &str) -> Option<&'m [u8]> {
    MessageRef::of(message).last_header(name)
}

/// Copies all headers in wire order, replacing invalid UTF-8 in their names.
pub fn all_headers(message: &BorrowedMessage<'_>) -> Vec<(String, Option<Vec<u8>>)> {
    MessageRef::of(message).all_headers()
}

/// A message from the wrapper or from a [`FetchQueue`](super::FetchQueue), borrowed for `'m`.
#[derive(Clone, Copy)]
pub struct MessageRef<'m> {
    pointer: *const rd_kafka_message_t,
    owner: PhantomData<&'m rd_kafka_message_t>,
}

impl<'m> MessageRef<'m> {
    /// Borrows one of the wrapper's messages.
    pub fn of(message: &'m BorrowedMessage<'_>) -> Self {
        // SAFETY: the message is borrowed for `'m`.
        unsafe { Self::from_pointer(message.ptr()) }
    }

    /// # Safety
    /// `pointer` is that of a message that lives for `'m`.
    pub(super) unsafe fn from_pointer(pointer: *const rd_kafka_message_t) -> Self {
        Self { pointer, owner: PhantomData }
    }

    /// The message's partition.
    pub fn partition(self) -> i32 {
        // SAFETY: the message is alive.
        unsafe { (*self.pointer).partition }
    }

    /// The message's offset.
    pub fn offset(self) -> i64 {
        // SAFETY: the message is alive.
        unsafe { (*self.pointer).offset }
    }

    /// The message's offset and leader epoch.
    pub fn position(self) -> Position {
        // SAFETY: the message is alive, and the call only reads it.
        let epoch = unsafe { rd_kafka_message_leader_epoch(self.pointer) };
        Position { offset: self.offset(), epoch }
    }

    /// The message's key, unless it is null.
    pub fn key(self) -> Option<&'m [u8]> {
        // SAFETY: the message owns that many bytes.
        unsafe { bytes((*self.pointer).key, (*self.pointer).key_len) }
    }

    /// The message's value, unless it is null.
    pub fn payload(self) -> Option<&'m [u8]> {
        // SAFETY: the message owns that many bytes.
        unsafe { bytes((*self.pointer).payload, (*self.pointer).len) }
    }

    /// The message's time in milliseconds since the Unix epoch, if it has one.
    pub fn timestamp(self) -> Option<i64> {
        // SAFETY: the message is alive, and the pointer for the timestamp's type is optional.
        let time = unsafe { rd_kafka_message_timestamp(self.pointer, null_mut()) };
        (time != -1).then_some(time)
    }

    /// See [`last_header`].
    pub fn last_header(self, name: &str) -> Option<&'m [u8]> {
        let headers = self.headers()?;
        let name = CString::new(name).ok()?;
        let mut value = null();
        let mut size = 0;

        // SAFETY: the name is NUL-terminated, and the out-pointers are valid. On success the value
        // is null or has `size` bytes inside the headers, which live as long as the message.
        unsafe {
            let code =
                rd_kafka_header_get_last(headers, name.as_ptr(), &raw mut value, &raw mut size);
            if code == OK { bytes(value, size) } else { None }
        }
    }

    /// See [`all_headers`].
    pub fn all_headers(self) -> Vec<(String, Option<Vec<u8>>)> {
        let Some(headers) = self.headers() else {
            return Vec::new();
        };

        let header = |index| {
            let mut name = null();
            let mut value = null();
            let mut size = 0;

            // SAFETY: the list lives as long as the message. On success the name is NUL-terminated,
            // and the value is null or has `size` bytes. Both are copied.
            unsafe {
                let code = rd_kafka_header_get_all(
                    headers,
                    index,
                    &raw mut name,
                    &raw mut value,
                    &raw mut size,
                );

                (code == OK).then(|| {
                    (text(name).unwrap_or_default(), bytes(value, size).map(<[u8]>::to_vec))
                })
            }
        };
        (0..).map_while(header).collect()
    }

    fn headers(self) -> Option<*mut rd_kafka_headers_t> {
        let mut headers = null_mut();
        // SAFETY: the message is alive, and keeps ownership of the list.
        let code = unsafe { rd_kafka_message_headers(self.pointer, &raw mut headers) };
        (code == OK && !headers.is_null()).then_some(headers)
    }
}

/// Borrows a value that may be null, which differs from an empty one.
///
/// # Safety
/// `pointer` is null, or points to `size` bytes that outlive the slice.
unsafe fn bytes<'b>(pointer: *const c_void, size: usize) -> Option<&'b [u8]> {
    // SAFETY: guaranteed by the caller.
    (!pointer.is_null()).then(|| unsafe { list(pointer.cast(), size) })
}
