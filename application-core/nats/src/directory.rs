//! `directory.v1`, the shipped adapter that lists and authorizes the peers of a NATS operation from
//! configured lists.

use super::adapters::{Access, Allowed, AudienceResolver, Authorizer, Context, Members};
use super::definition::AudienceKind;
use application_core::Cause;
use async_trait::async_trait;
use domain_core::hashing::Sha256Digest;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock};

/// A revision is the start of the SHA-256 of the list that it identifies.
const REVISION_HEX_DIGITS: usize = 16;

/// Groups of peers, and the peers and principals whose authorization is revoked.
///
/// Membership only selects the peers of new operations. Every id that is not revoked is authorized,
/// so removing a peer from a group leaves its open branches (its work in progress) alone.
#[derive(Debug)]
pub struct Directory(RwLock<Arc<Contents>>);

#[derive(Debug)]
struct Contents {
    groups: BTreeMap<String, Vec<String>>,
    revoked: BTreeSet<String>,
    groups_revision: String,
    policy_revision: String,
}

impl Directory {
    /// A directory with these groups, which also serve as scopes.
    pub fn new(groups: BTreeMap<String, Vec<String>>, revoked: BTreeSet<String>) -> Self {
        Self(RwLock::new(Contents::new(groups, revoked)))
    }

    /// Replaces the contents. A running executor then revokes the open branches of revoked ids.
    pub fn replace(&self, groups: BTreeMap<String, Vec<String>>, revoked: BTreeSet<String>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Contents::new(groups, revoked);
    }

    /// The members of all groups that are not revoked.
    #[doc(hidden)]
    pub fn peers(&self) -> BTreeSet<String> {
        let contents = self.contents();
        let members = contents.groups.values().flatten();
        members.filter(|peer| !contents.revoked.contains(*peer)).cloned().collect()
    }

    pub(super) fn is_revoked(&self, id: &str) -> bool {
        self.contents().revoked.contains(id)
    }

    fn contents(&self) -> Arc<Contents> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Contents {
    fn new(groups: BTreeMap<String, Vec<String>>, revoked: BTreeSet<String>) -> Arc<Self> {
        let revision = |value: Value| {
            Sha256Digest::of(value.to_string().as_bytes()).to_hex()[..REVISION_HEX_DIGITS]
                .to_owned()
        };
        Arc::new(Self {
            groups_revision: revision(json!(groups)),
            policy_revision: revision(json!(revoked)),
            groups,
            revoked,
        })
    }
}

#[async_trait]
impl AudienceResolver for Directory {
    async fn resolve(&self, _: &Context, kind: AudienceKind, id: &str) -> Result<Members, Cause> {
        let contents = self.contents();
        let peers = match kind {
            AudienceKind::Peer => vec![id.to_owned()],
            AudienceKind::Group | AudienceKind::Scope => {
                contents.groups.get(id).cloned().unwrap_or_default()
            }
        };
        // The directory knows nothing about connections.
        let is_online = true;
        Ok(Members {
            revision: contents.groups_revision.clone(),
            peers: peers.into_iter().map(|peer| (peer, is_online)).collect(),
        })
    }
}

#[async_trait]
impl Authorizer for Directory {
    async fn authorize(
        &self,
        context: &Context,
        _: Access,
        peers: &BTreeSet<&str>,
        _: &Value,
    ) -> Result<Allowed, Cause> {
        let contents = self.contents();
        let is_principal_allowed = !contents.revoked.contains(&context.principal_id);
        let allowed =
            peers.iter().filter(|peer| is_principal_allowed && !contents.revoked.contains(**peer));
        Ok(Allowed {
            revision: contents.policy_revision.clone(),
            peers: allowed.map(|peer| (*peer).to_owned()).collect(),
        })
    }

    fn revision(&self) -> Option<String> {
        Some(self.contents().policy_revision.clone())
    }
}
