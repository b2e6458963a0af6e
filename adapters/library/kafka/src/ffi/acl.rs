//! The ACLs of a topic, which the Rust wrapper does not expose.

use super::{AdminRequest, Owned, list, text};
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use rdkafka::types::RDKafkaErrorCode as Code;
use std::ffi::CString;
use std::time::Duration;

/// An ACL for the operation `Write` or `All`.
pub(crate) struct WriteAcl {
    pub(crate) principal: String,
    pub(crate) host: String,
    pub(crate) allows: bool,
}

/// The literal, prefixed and wildcard ACLs that apply to a topic; `None` for each that does not
/// concern writing.
pub(crate) fn describe_acls<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
) -> Result<Vec<Option<WriteAcl>>, Code> {
    let topic = CString::new(topic).map_err(|_| Code::InvalidTopic)?;
    let kind = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBEACLS;
    let request = AdminRequest::new(client, kind, timeout)?;

    // SAFETY: the name is NUL-terminated and is copied; a null principal or host matches any;
    // without a buffer no text is written. Client, options and queue are alive, and the bindings
    // live as long as the event.
    unsafe {
        let filter = rd_kafka_AclBindingFilter_new(
            rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC,
            topic.as_ptr(),
            rd_kafka_ResourcePatternType_t::RD_KAFKA_RESOURCE_PATTERN_MATCH,
            std::ptr::null(),
            std::ptr::null(),
            rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_ANY,
            rd_kafka_AclPermissionType_t::RD_KAFKA_ACL_PERMISSION_TYPE_ANY,
            std::ptr::null_mut(),
            0,
        );
        let filter = Owned::take(filter, rd_kafka_AclBinding_destroy)?;

        let options = request.options.pointer;
        let queue = request.queue.pointer;
        rd_kafka_DescribeAcls(client.native_ptr(), filter.pointer, options, queue);
        let event = request.wait()?;
        let result = rd_kafka_event_DescribeAcls_result(event.pointer);
        if result.is_null() {
            return Err(Code::Fail);
        }

        let mut count = 0;
        let acls = rd_kafka_DescribeAcls_result_acls(result, &raw mut count);
        Ok(list(acls, count).iter().map(|acl| read(*acl)).collect())
    }
}

/// # Safety
/// The binding is alive.
unsafe fn read(acl: *const rd_kafka_AclBinding_t) -> Option<WriteAcl> {
    use rd_kafka_AclOperation_t::{RD_KAFKA_ACL_OPERATION_ALL, RD_KAFKA_ACL_OPERATION_WRITE};
    // SAFETY: guaranteed by the caller.
    // The client replaces operations and permissions that it does not know with `UNKNOWN`.
    unsafe {
        let operation = rd_kafka_AclBinding_operation(acl);
        if ![RD_KAFKA_ACL_OPERATION_WRITE, RD_KAFKA_ACL_OPERATION_ALL].contains(&operation) {
            return None;
        }
        Some(WriteAcl {
            principal: text(rd_kafka_AclBinding_principal(acl))?,
            host: text(rd_kafka_AclBinding_host(acl))?,
            allows: rd_kafka_AclBinding_permission_type(acl)
                == rd_kafka_AclPermissionType_t::RD_KAFKA_ACL_PERMISSION_TYPE_ALLOW,
        })
    }
}
