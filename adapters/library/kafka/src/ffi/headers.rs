//! Lists a message's headers. The wrapper's own iterator panics at a name that is not UTF-8.

use super::{OK, list, text};
use rdkafka::bindings::{rd_kafka_header_get_all, rd_kafka_message_headers};
use rdkafka::message::BorrowedMessage;
use std::ptr::{null, null_mut};

/// Copies all headers in wire order, replacing invalid UTF-8 in their names.
pub fn all_headers(message: &BorrowedMessage<'_>) -> Vec<(String, Option<Vec<u8>>)> {
    let mut headers = null_mut();
    // SAFETY: the message is borrowed for this call and keeps ownership of the list.
    if unsafe { rd_kafka_message_headers(message.ptr(), &raw mut headers) } != OK {
        return Vec::new();
    }

    let header = |index| {
        let mut name = null();
        let mut value = null();
        let mut size = 0;

        // SAFETY: the list lives as long as the message. On success the name is NUL-terminated, and
        // the value is null or has `size` bytes. Both are copied.
        unsafe {
            let code = rd_kafka_header_get_all(
                headers,
                index,
                &raw mut name,
                &raw mut value,
                &raw mut size,
            );

            (code == OK).then(|| {
                let value = (!value.is_null()).then(|| list(value.cast::<u8>(), size).to_vec());
                (text(name).unwrap_or_default(), value)
            })
        }
    };
    (0..).map_while(header).collect()
}
