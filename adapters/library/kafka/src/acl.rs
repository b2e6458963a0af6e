//! Finds out which topics a principal may write to.
//!
//! Invariant: only metadata is read. A broker reports the effective permissions of the client's own
//! principal, but only the ACLs of another, so `super.users` is not visible for those.

use crate::connection::{Connection, creation_failure};
use crate::ffi::{WriteAcl, describe_acls, is_authorized};
use crate::metadata::Access;
use rdkafka::producer::Producer as _;
use rdkafka::types::RDKafkaErrorCode as Code;

/// Why write access could not be determined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclError {
    /// The cause and the remedy.
    pub reason: String,
    /// Whether a later request may succeed without any change.
    pub transient: bool,
}

impl Connection {
    /// The `topics` that `principal` may write to, or else this connection's own principal. Blocks.
    ///
    /// # Errors
    /// The brokers do not answer, have no authorizer, or do not show their ACLs to this connection.
    pub fn writable_topics(
        &self,
        principal: Option<&str>,
        topics: &[String],
    ) -> Result<Vec<String>, AclError> {
        let (producer, diagnostics) =
            self.admin().map_err(|error| permanent(creation_failure(&error).reason))?;
        let client = producer.client();

        let mut writable = Vec::new();
        for topic in topics {
            let diagnose = |code| {
                let error = explain(topic, code);
                match diagnostics.diagnose(&code) {
                    Some(failure) => AclError { reason: failure.reason, ..error },
                    None => error,
                }
            };
            let allowed = match principal {
                None => match is_authorized(client, topic, Access::Write, self.timeout) {
                    // Write implies Describe, so a principal that cannot describe cannot write.
                    Err(Code::TopicAuthorizationFailed) => false,
                    result => result.map_err(diagnose)?,
                },
                Some(principal) => {
                    let acls = describe_acls(client, topic, self.timeout).map_err(diagnose)?;
                    // librdkafka drops the response's error code, so a refusal is an empty list
                    // too.
                    if acls.is_empty() {
                        return Err(permanent(format!(
                            "no ACLs are visible on topic {topic}: it has none, the brokers have no authorizer, or the \
                             profile's Kafka principal lacks Describe on the cluster"
                        )));
                    }
                    // The list has `None` for each ACL that does not concern writing.
                    may_write(principal, acls.iter().flatten())
                }
            };
            writable.extend(allowed.then(|| topic.clone()));
        }
        Ok(writable)
    }
}

/// Whether the principal may write from at least one host.
/// A deny overrides an allow, as in Kafka's authorizer.
fn may_write<'a>(principal: &str, acls: impl Iterator<Item = &'a WriteAcl>) -> bool {
    let applies = |acl: &&WriteAcl| acl.principal == principal || acl.principal == "User:*";
    let (allows, denies): (Vec<_>, Vec<_>) = acls.filter(applies).partition(|acl| acl.allows);
    let denied = |host: &str| denies.iter().any(|deny| deny.host == "*" || deny.host == host);
    allows.iter().any(|allow| !denied(&allow.host))
}

fn explain(topic: &str, code: Code) -> AclError {
    match code {
        Code::UnknownTopicOrPartition => permanent(format!("topic {topic} does not exist")),
        _ => AclError {
            reason: format!("cannot read the permissions of topic {topic}: {code}"),
            transient: true,
        },
    }
}

fn permanent(reason: String) -> AclError {
    AclError { reason, transient: false }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Principal, host, and whether it allows.
    type Acl = (&'static str, &'static str, bool);

    const ALLOW: bool = true;
    const DENY: bool = false;

    #[test]
    fn a_deny_overrides_the_allows_that_it_covers() {
        // The topic's ACLs, and whether `User:connect` may write.
        let cases: [(&[Acl], bool); 7] = [
            (&[("User:other", "*", ALLOW)], false),
            (&[("User:connect", "*", ALLOW)], true),
            (&[("User:*", "*", ALLOW)], true),
            (&[("User:*", "*", ALLOW), ("User:connect", "*", DENY)], false),
            (&[("User:connect", "*", ALLOW), ("User:other", "*", DENY)], true),
            (&[("User:connect", "*", ALLOW), ("User:connect", "a", DENY)], true),
            (&[("User:connect", "a", ALLOW), ("User:*", "a", DENY)], false),
        ];

        for (acls, expected) in cases {
            let owned = acls.iter().map(|(principal, host, allows)| WriteAcl {
                principal: (*principal).to_owned(),
                host: (*host).to_owned(),
                allows: *allows,
            });
            let owned: Vec<_> = owned.collect();
            assert_eq!(may_write("User:connect", owned.iter()), expected, "{acls:?}");
        }
    }
}
