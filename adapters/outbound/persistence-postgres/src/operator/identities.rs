//! Records the token identities behind operators' names, so that nobody can approve their own
//! request under an alias.

use crate::errors::Result;
use crate::store::Tx;
use application_core::operator::ports::identity::OperatorIdentity;
use domain_core::hashing::Sha256Digest;

/// Stores the hashed ids from an operator's token. They are part of the key, so an absent one is
/// stored as empty. A `pairwise` subject differs between OpenID Connect clients for one person.
pub(super) async fn record(tx: &mut Tx, identity: &OperatorIdentity) -> Result<()> {
    let bytes =
        |hash: Option<&Sha256Digest>| hash.map_or_else(Vec::new, |hash| hash.as_bytes().to_vec());
    let upsert = "INSERT INTO countersign.operator_identity (name, subject, person, client, pairwise, claim) VALUES ($1, $2, $3, $4, $5, $6) \
                      ON CONFLICT (name, subject, person, client) DO UPDATE SET pairwise = $5, claim = $6, seen_at = excluded.seen_at";
    let upsert = sqlx::query(upsert)
        .bind(identity.name.as_str())
        .bind(bytes(identity.subject.as_ref()))
        .bind(bytes(identity.person.as_ref()))
        .bind(bytes(Some(&identity.client)))
        .bind(identity.pairwise)
        .bind(&identity.claim);
    tx.execute(upsert).await?;
    Ok(())
}

/// Whether two operators are one person, or `None` if their tokens leave that open.
pub(super) async fn compare(tx: &mut Tx, one: &str, other: &str) -> Result<Option<bool>> {
    let compare = sqlx::query(include_str!("sql/same_person.sql"));
    tx.scalar(compare.bind(one).bind(other)).await
}

/// Returns `operator` if it and `earlier` may be one person, so that the two-person rule rejects
/// them; else `earlier`.
pub(crate) async fn resolve<'n>(
    tx: &mut Tx,
    earlier: &'n str,
    operator: &'n str,
) -> Result<&'n str> {
    let differ = compare(tx, earlier, operator).await? == Some(false);
    Ok(if differ { earlier } else { operator })
}
