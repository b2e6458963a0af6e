//! librdkafka calls for which the `rdkafka` crate has no safe wrapper, and the settings of the
//! allocator that librdkafka uses.
//!
//! Invariant: this is the only unsafe code in the workspace. Every pointer comes from a value that
//! its holder owns or still borrows. A returned slice borrows from that value.
//!
//! librdkafka parses a message's headers at the first access, without a lock, so only one thread
//! may read them.

mod acl;
mod allocator;
mod code;
mod fetch_queue;
mod message;
mod position;
pub(crate) mod sasl;
mod topic_id;

pub(crate) use acl::{WriteAcl, describe_acls};
pub use allocator::tune_allocator;
pub use fetch_queue::{FetchQueue, Fetched};
pub use message::{MessageRef, all_headers, last_header};
pub use position::Position;
pub(crate) use topic_id::describe_topic_id;

use crate::metadata::{Access, Partition, Topic};
use rdkafka::bindings::*;
use rdkafka::client::{Client, ClientContext};
use rdkafka::message::BorrowedMessage;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int};
use std::time::{Duration, Instant};

/// Whether the broker has stored a message, as far as the client knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageStatus {
    /// The message was never sent, or the broker rejected it.
    NotPersisted,
    /// The message was sent, but no response arrived.
    PossiblyPersisted,
    /// The broker acknowledged the message.
    Persisted,
}

/// The persistence status in a delivery report.
pub fn message_status(message: &BorrowedMessage<'_>) -> MessageStatus {
    // SAFETY: the pointer is that of a live message, borrowed for this call, which only reads it.
    match unsafe { rd_kafka_message_status(message.ptr()) } {
        rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_NOT_PERSISTED => MessageStatus::NotPersisted,
        rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_POSSIBLY_PERSISTED => {
            MessageStatus::PossiblyPersisted
        }
        rd_kafka_msg_status_t::RD_KAFKA_MSG_STATUS_PERSISTED => MessageStatus::Persisted,
    }
}

/// The cluster id from the client's latest metadata.
pub fn cluster_id<C: ClientContext>(client: &Client<C>, timeout: Duration) -> Option<String> {
    let timeout = c_int::try_from(timeout.as_millis()).unwrap_or(c_int::MAX);
    // SAFETY: the client outlives the calls. We own the returned string, copy it and free it once.
    unsafe {
        let id = rd_kafka_clusterid(client.native_ptr(), timeout);
        let copy = text(id);
        if !id.is_null() {
            rd_kafka_mem_free(client.native_ptr(), id.cast());
        }
        copy
    }
}

const OK: rd_kafka_resp_err_t = rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR;

/// For codes that librdkafka itself sets. A broker's code goes through [`code`].
fn checked(code: rd_kafka_resp_err_t) -> Result<(), Code> {
    if code == OK { Ok(()) } else { Err(code.into()) }
}

/// Copies a C string.
///
/// # Safety
/// `pointer` is null, or points to a live NUL-terminated string.
unsafe fn text(pointer: *const c_char) -> Option<String> {
    // SAFETY: guaranteed by the caller.
    (!pointer.is_null()).then(|| unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned())
}

/// Borrows a C array. librdkafka returns null for an empty one.
///
/// # Safety
/// `pointer` is null, or points to `count` elements that outlive the slice.
unsafe fn list<'l, T>(pointer: *const T, count: usize) -> &'l [T] {
    if pointer.is_null() {
        return &[];
    }
    // SAFETY: guaranteed by the caller.
    unsafe { std::slice::from_raw_parts(pointer, count) }
}

/// The entries of an admin result. librdkafka keeps the request's order and leaves a null where a
/// broker omits one.
fn results<T>(entries: &[*const T]) -> impl Iterator<Item = *const T> {
    entries.iter().copied().filter(|entry| !entry.is_null())
}

/// A librdkafka object that is destroyed on drop.
struct Owned<T> {
    pointer: *mut T,
    destroy: unsafe extern "C" fn(*mut T),
}

impl<T> Owned<T> {
    /// Takes ownership of a constructor's result. Fails if it is null.
    fn take(pointer: *mut T, destroy: unsafe extern "C" fn(*mut T)) -> Result<Self, Code> {
        if pointer.is_null() {
            return Err(Code::Fail);
        }
        Ok(Self { pointer, destroy })
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        // SAFETY: this value is the pointer's only owner, and is dropped once.
        unsafe { (self.destroy)(self.pointer) }
    }
}

/// The options and result queue of one admin request, which uses the client's existing connections.
struct AdminRequest {
    options: Owned<rd_kafka_AdminOptions_t>,
    queue: Owned<rd_kafka_queue_t>,
    timeout: c_int,
}

impl AdminRequest {
    fn new<C: ClientContext>(
        client: &Client<C>,
        kind: rd_kafka_admin_op_t,
        timeout: Duration,
    ) -> Result<Self, Code> {
        let timeout = c_int::try_from(timeout.as_millis().max(1)).unwrap_or(c_int::MAX);
        // SAFETY: the client outlives options and queue; without a buffer no text is written.
        unsafe {
            let options = rd_kafka_AdminOptions_new(client.native_ptr(), kind);
            let options = Owned::take(options, rd_kafka_AdminOptions_destroy)?;
            checked(rd_kafka_AdminOptions_set_request_timeout(
                options.pointer,
                timeout,
                std::ptr::null_mut(),
                0,
            ))?;
            let queue = rd_kafka_queue_new(client.native_ptr());
            Ok(Self { options, queue: Owned::take(queue, rd_kafka_queue_destroy)?, timeout })
        }
    }

    /// Addresses the request to a broker that has just answered a plain Metadata request about
    /// `topic`.
    ///
    /// DescribeTopics aborts the process on `REBOOTSTRAP_REQUIRED`, which the plain request reports
    /// as an error. A race remains if the broker first returns that error between the two requests.
    /// The plain request also connects with backoff, whereas a pending admin request uses a whole
    /// core while connections are refused.
    fn for_live_broker<C: ClientContext>(
        client: &Client<C>,
        kind: rd_kafka_admin_op_t,
        topic: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, Code> {
        let start = Instant::now();
        // The first answers can come from bootstrap addresses, which have no broker id.
        const METADATA_ATTEMPTS: usize = 5;
        for _ in 0..METADATA_ATTEMPTS {
            let metadata = client
                .fetch_metadata(topic, timeout.saturating_sub(start.elapsed()))
                .map_err(|error| error.rdkafka_error_code().unwrap_or(Code::Fail))?;
            let id = metadata.orig_broker_id();

            if metadata.brokers().iter().any(|broker| broker.id() == id) {
                let request = Self::new(client, kind, timeout)?;
                // SAFETY: the options are alive; without a buffer no text is written.
                checked(unsafe {
                    rd_kafka_AdminOptions_set_broker(
                        request.options.pointer,
                        id,
                        std::ptr::null_mut(),
                        0,
                    )
                })?;
                return Ok(request);
            }
        }
        Err(Code::BrokerTransportFailure)
    }

    /// Waits for the result event. librdkafka discards one that arrives after the request is
    /// dropped.
    fn wait(&self) -> Result<Owned<rd_kafka_event_t>, Code> {
        // SAFETY: the queue is alive, and polling transfers ownership of the event.
        unsafe {
            let event = rd_kafka_queue_poll(self.queue.pointer, self.timeout);
            let event =
                Owned::take(event, rd_kafka_event_destroy).map_err(|_| Code::OperationTimedOut)?;
            code::of_event(event.pointer).check()?;
            Ok(event)
        }
    }
}

/// Each topic's partitions and, with `operations`, whether the client's principal may read and
/// write it.
///
/// # Errors
/// The outer error is the request's, and an inner one is that topic's.
pub(crate) fn describe_topics<C: ClientContext>(
    client: &Client<C>,
    names: &[&str],
    timeout: Duration,
    operations: bool,
) -> Result<BTreeMap<String, Result<Described, Code>>, Code> {
    describe_with(client, names, timeout, operations, topic_of)
}

/// Describes topics, optionally with the principal's permitted operations, and passes each live
/// description to `read`.
fn describe_with<C: ClientContext, T>(
    client: &Client<C>,
    names: &[&str],
    timeout: Duration,
    operations: bool,
    read: unsafe fn(*const rd_kafka_TopicDescription_t) -> T,
) -> Result<BTreeMap<String, T>, Code> {
    let kind = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBETOPICS;
    let request = AdminRequest::for_live_broker(client, kind, names.first().copied(), timeout)?;
    let names: Result<Vec<_>, _> = names.iter().map(|name| CString::new(*name)).collect();
    let names = names.map_err(|_| Code::InvalidTopic)?;
    let mut pointers: Vec<_> = names.iter().map(|name| name.as_ptr()).collect();

    // SAFETY: the names are NUL-terminated and outlive the calls, which copy them. The client,
    // options and queue are alive. We own a returned error, and the descriptions live as long as
    // the event.
    unsafe {
        let topics = rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
        let topics = Owned::take(topics, rd_kafka_TopicCollection_destroy)?;
        let options = request.options.pointer;
        let error =
            rd_kafka_AdminOptions_set_include_authorized_operations(options, operations.into());
        if let Ok(error) = Owned::take(error, rd_kafka_error_destroy) {
            return Err(rd_kafka_error_code(error.pointer).into());
        }

        let queue = request.queue.pointer;
        rd_kafka_DescribeTopics(client.native_ptr(), topics.pointer, options, queue);
        let event = request.wait()?;
        let result = rd_kafka_event_DescribeTopics_result(event.pointer);
        if result.is_null() {
            return Err(Code::Fail);
        }

        let mut count = 0;
        let described = rd_kafka_DescribeTopics_result_topics(result, &raw mut count);
        Ok(results(list(described, count))
            .filter_map(|topic| Some((text(rd_kafka_TopicDescription_name(topic))?, read(topic))))
            .collect())
    }
}

/// Reads a topic's partitions and permissions.
///
/// # Safety
/// The description is alive.
unsafe fn topic_of(topic: *const rd_kafka_TopicDescription_t) -> Result<Described, Code> {
    let mut count = 0;
    // SAFETY: the caller keeps the description alive, and the out-pointers are valid. Operations
    // are read as integers, because the enum may have no variant for one.
    unsafe {
        code::of_error(rd_kafka_TopicDescription_error(topic)).check()?;
        let partitions = rd_kafka_TopicDescription_partitions(topic, &raw mut count);
        let partitions = list(partitions, count).iter().map(|partition| {
            let partition = *partition;
            let mut replicas = 0;
            let mut in_sync = 0;
            rd_kafka_TopicPartitionInfo_replicas(partition, &raw mut replicas);
            rd_kafka_TopicPartitionInfo_isr(partition, &raw mut in_sync);
            let leader = rd_kafka_TopicPartitionInfo_leader(partition);
            let has_leader = !leader.is_null() && rd_kafka_Node_id(leader) >= 0;
            let id = rd_kafka_TopicPartitionInfo_partition(partition);
            let facts = Partition { has_leader, replicas, in_sync };
            (id, facts)
        });
        let partitions = partitions.collect();

        let allowed = rd_kafka_TopicDescription_authorized_operations(topic, &raw mut count);
        // The list is null if the brokers report no operations, and then everything is allowed.
        let allows = |operation: rd_kafka_AclOperation_t| {
            allowed.is_null() || list(allowed.cast::<u32>(), count).contains(&(operation as u32))
        };
        let topic = Topic {
            partitions,
            may_write: allows(rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_WRITE),
            settings: BTreeMap::new(),
        };
        Ok((topic, allows(rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_READ)))
    }
}

/// A topic, and whether the principal may consume it.
type Described = (Topic, bool);

/// Whether the client's principal has `access` to a topic; true when the brokers do not report
/// ACLs.
pub(crate) fn is_authorized<C: ClientContext>(
    client: &Client<C>,
    name: &str,
    access: Access,
    timeout: Duration,
) -> Result<bool, Code> {
    let described = describe_topics(client, &[name], timeout, true)?.remove(name);
    let (topic, may_read) = described.ok_or(Code::UnknownTopicOrPartition)??;
    Ok(match access {
        Access::Read => may_read,
        Access::Write => topic.may_write,
    })
}

/// A topic's settings, by their names.
type Settings = BTreeMap<String, String>;

/// Each topic's configuration, including the defaults that it inherits from the broker.
///
/// # Errors
/// The outer error is the request's, and an inner one is that topic's.
pub(crate) fn describe_settings<C: ClientContext>(
    client: &Client<C>,
    names: &[&str],
    timeout: Duration,
) -> Result<BTreeMap<String, Result<Settings, Code>>, Code> {
    let kind = rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_DESCRIBECONFIGS;
    let request = AdminRequest::for_live_broker(client, kind, names.first().copied(), timeout)?;
    let mut owned = Vec::new();
    for name in names {
        let name = CString::new(*name).map_err(|_| Code::InvalidTopic)?;
        let topic = rd_kafka_ResourceType_t::RD_KAFKA_RESOURCE_TOPIC;
        // SAFETY: the name is NUL-terminated and lives for the call, which copies it.
        let resource = unsafe { rd_kafka_ConfigResource_new(topic, name.as_ptr()) };
        owned.push(Owned::take(resource, rd_kafka_ConfigResource_destroy)?);
    }

    let mut resources: Vec<_> = owned.iter().map(|resource| resource.pointer).collect();
    // SAFETY: the arguments are alive, and the call copies the resources. The results live as long
    // as the event, and the out-pointers are valid.
    unsafe {
        rd_kafka_DescribeConfigs(
            client.native_ptr(),
            resources.as_mut_ptr(),
            resources.len(),
            request.options.pointer,
            request.queue.pointer,
        );

        let event = request.wait()?;
        let result = rd_kafka_event_DescribeConfigs_result(event.pointer);
        if result.is_null() {
            return Err(Code::Fail);
        }

        let mut count = 0;
        let described = rd_kafka_DescribeConfigs_result_resources(result, &raw mut count);
        Ok(results(list(described, count))
            .filter_map(|resource| {
                let name = text(rd_kafka_ConfigResource_name(resource))?;
                let found = code::of_resource(resource).check();
                Some((name, found.map(|()| settings_of(resource))))
            })
            .collect())
    }
}

/// # Safety
/// The resource is alive.
unsafe fn settings_of(resource: *const rd_kafka_ConfigResource_t) -> Settings {
    let mut count = 0;
    // SAFETY: guaranteed by the caller; the out-pointer is valid, and a value may be absent.
    unsafe {
        let entries = rd_kafka_ConfigResource_configs(resource, &raw mut count);
        list(entries, count)
            .iter()
            .filter_map(|entry| {
                let name = text(rd_kafka_ConfigEntry_name(*entry))?;
                Some((name, text(rd_kafka_ConfigEntry_value(*entry))?))
            })
            .collect()
    }
}

/// Every error code that the client library has a name for.
#[cfg(test)]
pub(crate) fn every_error_code() -> Vec<Code> {
    let mut table: *const rd_kafka_err_desc = std::ptr::null();
    let mut length = 0_usize;
    // SAFETY: both out-pointers are valid for the call, which returns a static table of `length`
    // entries, some of them blank; an entry with a name holds one of the declared codes.
    unsafe {
        rd_kafka_get_err_descs(&raw mut table, &raw mut length);
        (0..length)
            .map(|index| table.add(index))
            .filter(|entry| !(**entry).name.is_null())
            .map(|entry| (*entry).code.into())
            .collect()
    }
}

/// Sends a record with one header, whose name may be any bytes.
#[cfg(test)]
pub(crate) fn send_with_header<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    name: &[u8],
    value: &[u8],
) {
    let topic = CString::new(topic).expect("a topic's name");
    let length = |bytes: &[u8]| isize::try_from(bytes.len()).expect("a length");

    // SAFETY: the strings outlive the calls, which copy them. Each tag is followed by an argument
    // of its type, and the client takes ownership of the headers when it accepts the record.
    unsafe {
        let headers = rd_kafka_headers_new(1);
        let key = name.as_ptr().cast();
        let text = value.as_ptr().cast();
        let added = rd_kafka_header_add(headers, key, length(name), text, length(value));
        assert_eq!(added, OK);

        let sent = rd_kafka_producev(
            client.native_ptr(),
            rd_kafka_vtype_t::RD_KAFKA_VTYPE_TOPIC,
            topic.as_ptr(),
            rd_kafka_vtype_t::RD_KAFKA_VTYPE_HEADERS,
            headers,
            rd_kafka_vtype_t::RD_KAFKA_VTYPE_END,
        );
        assert_eq!(sent, OK);
    }
}
