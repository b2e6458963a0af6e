//! The codes of the findings that the checks of a bundle report. The descriptions use the field
//! names of AsyncAPI, NATS and the `x-nats-contract` extension.
//!
//! Invariant: a code never changes its name or meaning. `docs/reference/nats-codes.md` has the same
//! list, and each code has a failing and a passing fixture.

use std::fmt;

/// The stable name of one rule. Its first word is the phase that checks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code(&'static str);

impl Code {
    /// The name.
    pub fn as_str(self) -> &'static str {
        self.0
    }

    /// A description of the violation.
    pub fn meaning(self) -> &'static str {
        ALL.iter().find(|(code, _)| *code == self).map_or("", |(_, meaning)| meaning)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

macro_rules! codes {
    ($($name:ident $meaning:literal)*) => {
        $(#[doc = $meaning] pub const $name: Code = Code(stringify!($name));)*

        /// Every code with its description, in the order of the phases.
        pub const ALL: &[(Code, &str)] = &[$(($name, $meaning)),*];
    };
}

codes! {
    READ_SYNTAX "a file is not strict YAML or JSON: it has a duplicate key, an anchor or a tag, or is too large"
    READ_ASYNCAPI "a document does not match the AsyncAPI 3.1.0 schema"
    READ_PROFILE "a document does not match the x-nats-contract schema, has no id, or allows a server older than 2.11.0"
    READ_SCHEMA "a payload is not JSON, or uses a keyword whose meaning differs between Draft 07 and 2020-12"
    LOCK_PATH "a path is not a plain relative POSIX path, is a symbolic link, or differs from another only in case"
    LOCK_DIGEST "a locked file is missing or modified, or the lock file does not have the expected digest"
    LOCK_UNLISTED "a file in the bundle is not listed in the lock file"
    LOCK_PROFILE "the schemas in profile/ come from a different version of countersign"
    LOCK_IDENTITY "two different documents have the same id and version, in this bundle or the previous one"
    LOCK_CREDENTIAL "a file contains a private key, NATS credentials, or a URL with a password"
    RESOLVE_IMPORT "an import's id, version or digest does not match the locked document"
    RESOLVE_CYCLE "imports form a cycle"
    RESOLVE_REFERENCE "a reference is unresolved, points outside the lock or into another contract, or has sibling keys other than annotations"
    RESOLVE_NAME "a name is not declared, or refers to the wrong kind of adapter"
    TOKEN_DOMAIN "a token type matches no value, contains an invalid character, or lists a value twice"
    CHANNEL_PARAMETERS "the address, AsyncAPI and x-nats-contract name different parameters, or a placeholder is repeated or is not a whole token"
    CHANNEL_ADDRESS "an address has an invalid token or is too long, or is null on a channel that is not a native reply channel"
    CHANNEL_OVERLAP "two channels of one contract match the same subject"
    CHANNEL_FOREIGN "contracts in one binding share subjects but are not linked"
    CHANNEL_FILTER "a filter can never match its channel"
    LINK_DIRECTION "a link does not connect one contract's send operation to another's receive operation"
    LINK_SUBJECTS "linked operations match different sets of subjects"
    LINK_PAYLOAD "a sent message does not match exactly one of the receiver's messages"
    LINK_UNPROVED "linked messages have recursive schemas, which cannot be compared"
    LINK_REPLY "a linked requester expects a reply that its responder does not declare, or could receive one that it rejects"
    OPERATION_COVERAGE "AsyncAPI and x-nats-contract declare different operations or directions"
    OPERATION_REPLY "requestReply is set without a Core NATS send and a reply channel with a null address, or the reverse"
    OPERATION_QUEUE "a queue group is set without a Core NATS subscription, or the NATS bindingVersion is not 0.1.0"
    OPERATION_STREAM "a stream or consumer does not cover all subjects of its operation"
    NATIVE_CONFIG "a stream or consumer setting is unknown, missing or out of range, or a name is invalid"
    NATIVE_WINDOW "duplicate_window exceeds max_age, or either is under 100 ms"
    NATIVE_SUBJECTS "streams in one binding overlap or capture a request-reply subject, or a stream subject starts with a wildcard"
    NATIVE_FILTER "a consumer's filter is wider than its stream or, on a work queue, overlaps another or uses deliver_policy new"
    NATIVE_AUTHORITY "a stream or consumer has two owners or two conflicting configurations"
    INTERACTION_OPERATIONS "an interaction's operation has the wrong direction, is not linked, or does not have exactly one message"
    INTERACTION_INPUT "a generated input is not an operationId consisting of op and 64 hex digits"
    INTERACTION_AUDIENCE "an audience has no identifying input, or includes offline peers without durable delivery"
    INTERACTION_DISPATCH "the dispatch mode, branch key, target, branches input and selector are inconsistent"
    INTERACTION_DELIVERY "in-memory delivery has retries or backoff, or durable delivery lacks resume or its adapters"
    INTERACTION_OWNERSHIP "ownership is missing although there are retries or one-eligible dispatch, or its renewal interval is too long"
    INTERACTION_RETENTION "durable delivery uses a stream or consumer that may drop its messages"
    INTERACTION_CORRELATION "a correlation field is missing or differs between request and result, or results have no verifier"
    BINDING_MISSING "a subject parameter or required field is not bound"
    BINDING_OVERLAP "one bound field is nested inside another"
    BINDING_CORRELATION "a correlation field is bound to the wrong source"
    BINDING_TYPE "a source is incompatible with its destination, or an adapter expects a different schema"
    BINDING_COMPOSED "a binding sets only part of a conditional or composed object"
    BINDING_UNPROVED "a source cannot be proved compatible; --runtime-schema-check defers the check to run time"
    COMPLETION_MODE "completion lacks a field that its mode requires, or has one that its mode does not allow"
    COMPLETION_THRESHOLD "a quorum's count is 0, or its fraction is not above 0 and at most 1"
    COMPLETION_SUCCESS "the success field is not a required scalar of the result, or has a different type"
    COMPLETION_CANCEL "cooperative cancellation lacks its operations, their fixed schemas or a timeout"
    PIPELINE_STEP "a pipeline starts with an adapter, overrides an interaction's bindings, or has a receive step"
    PIPELINE_TYPE "a step or binding expects a different schema than it receives"
    PIPELINE_OUTPUT_UNSUPPORTED "a step reads an output that does not exist"
    WORKFLOW_DOCUMENT "a workflow does not match the Open Workflow schema"
    WORKFLOW_CALL "a workflow calls an unknown interaction, or calls one with the wrong arguments or schemas"
    GENERATE_NAME "two names generate the same identifier"
}
