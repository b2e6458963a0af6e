//! Kafka ACLs, set directly over the wire protocol.
//!
//! Invariant: a call returns only after the broker has acknowledged every ACL in it.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// ACL operations, with their protocol codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Operation {
    Read = 3,
    Write = 4,
    Describe = 8,
    DescribeConfigs = 10,
}

/// The operations that a producer needs on its topic.
pub const PRODUCER: [Operation; 3] =
    [Operation::Describe, Operation::DescribeConfigs, Operation::Write];

// The protocol's codes for two resource types, a pattern type, a permission type and two API keys.
const TOPIC: u8 = 2;
const GROUP: u8 = 3;
const LITERAL: u8 = 3;
const ALLOW: u8 = 3;
const CREATE_ACLS: u16 = 30;
const DELETE_ACLS: u16 = 31;

const API_VERSION: u16 = 1;
/// Any number will do, because each connection sends one request.
const CORRELATION_ID: u32 = 7;
/// The correlation id and the throttle time.
const RESPONSE_PREFIX_BYTES: usize = 8;

/// Grants a user these operations on one topic.
pub fn grant(broker: SocketAddr, user: &str, topic: &str, operations: &[Operation]) {
    create(broker, user, (TOPIC, topic), operations);
}

/// Lets a user consume in one group.
pub fn grant_group(broker: SocketAddr, user: &str, group: &str) {
    create(broker, user, (GROUP, group), &[Operation::Read]);
}

/// Sends CreateAcls for a resource, which is given as its type's code and its name.
fn create(broker: SocketAddr, user: &str, resource: (u8, &str), operations: &[Operation]) {
    let response = change(broker, CREATE_ACLS, user, resource, operations);
    let mut response = response.as_slice();
    for _ in 0..read_array_length(&mut response) {
        assert_no_error(&mut response, "the ACL was rejected");
    }
}

/// Revokes a user's operations on one topic.
pub fn revoke(broker: SocketAddr, user: &str, topic: &str, operations: &[Operation]) {
    let response = change(broker, DELETE_ACLS, user, (TOPIC, topic), operations);
    let mut response = response.as_slice();
    // Each operation is one filter, whose result has an error and then the deleted ACLs.
    for _ in 0..read_array_length(&mut response) {
        assert_no_error(&mut response, "the ACL was not deleted");
        assert_eq!(read_array_length(&mut response), 1, "one ACL matches");
        assert_no_error(&mut response, "the ACL was not deleted");
        skip_acl(&mut response);
    }
}

/// Reads an error code, which must be 0, and its message.
fn assert_no_error(response: &mut &[u8], failure: &str) {
    assert_eq!(read_int(response, 2), 0, "{failure}");
    skip_string(response);
}

fn skip_acl(response: &mut &[u8]) {
    *response = &response[1..]; // resource type
    skip_string(response); // resource name
    *response = &response[1..]; // pattern type
    skip_string(response); // principal
    skip_string(response); // host
    *response = &response[2..]; // operation and permission type
}

/// Sends a version 1 request with one entry per operation.
/// Returns the response after its throttle time.
fn change(
    broker: SocketAddr,
    api_key: u16,
    user: &str,
    (kind, name): (u8, &str),
    operations: &[Operation],
) -> Vec<u8> {
    let mut request = Vec::new();
    request.extend(api_key.to_be_bytes());
    request.extend(API_VERSION.to_be_bytes());
    request.extend(CORRELATION_ID.to_be_bytes());
    let client_id = "rights";
    write_string(&mut request, client_id);

    let count = u32::try_from(operations.len()).expect("few");
    request.extend(count.to_be_bytes());
    for operation in operations {
        request.push(kind);
        write_string(&mut request, name);
        request.push(LITERAL);
        write_string(&mut request, &format!("User:{user}"));
        write_string(&mut request, "*");
        request.extend([*operation as u8, ALLOW]);
    }

    let mut stream = TcpStream::connect(broker).expect("connect");
    let limit = Some(Duration::from_secs(30));
    stream.set_read_timeout(limit).expect("a bounded wait");
    let length = u32::try_from(request.len()).expect("short");
    stream.write_all(&length.to_be_bytes()).expect("write");
    stream.write_all(&request).expect("write");

    let mut length = [0; 4];
    stream.read_exact(&mut length).expect("a response");
    let mut response = vec![0; usize::try_from(u32::from_be_bytes(length)).expect("short")];
    stream.read_exact(&mut response).expect("a response");
    assert_eq!(&response[..4], CORRELATION_ID.to_be_bytes(), "wrong correlation id");

    response.split_off(RESPONSE_PREFIX_BYTES)
}

fn write_string(request: &mut Vec<u8>, text: &str) {
    request.extend(u16::try_from(text.len()).expect("short").to_be_bytes());
    request.extend(text.as_bytes());
}

/// Reads a signed big-endian integer.
fn read_int(response: &mut &[u8], bytes: usize) -> i64 {
    let (head, rest) = response.split_at(bytes);
    *response = rest;
    let negative = head[0] & 0x80 != 0;
    let start = if negative { -1 } else { 0 };
    head.iter().fold(start, |number, byte| (number << 8) | i64::from(*byte))
}

fn read_array_length(response: &mut &[u8]) -> i64 {
    let count = read_int(response, 4);
    assert!(count > 0, "a response without entries");
    count
}

/// A null string has the length -1.
fn skip_string(response: &mut &[u8]) {
    let length = usize::try_from(read_int(response, 2)).unwrap_or(0);
    *response = &response[length..];
}
