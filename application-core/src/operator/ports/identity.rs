//! The token claims behind an operator's name, saved so that nobody can approve their own action
//! under another name.

use domain_core::hashing::Sha256Digest;
use domain_core::identity::OperatorId;

/// Hashes of the token claims that tell whether two names belong to one person.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperatorIdentity {
    /// The name in the audit log.
    pub name: OperatorId,
    /// The `sub` claim.
    pub subject: Option<Sha256Digest>,
    /// The claim that is the same for every client.
    pub person: Option<Sha256Digest>,
    /// The configured name of that claim, or empty for the default.
    pub claim: String,
    /// The client that obtained the token, and its audience.
    pub client: Sha256Digest,
    /// Whether the issuer may give each client another `sub` for one person.
    pub pairwise: bool,
}
