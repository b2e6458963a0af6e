//! Chooses the peers of a new interaction, and splits the work into branches. Both are stored in
//! its admission, so later changes of membership do not alter the number of successes needed.

use super::adapters::{Access, Context, DIRECTORY, find};
use super::admit::text_input;
use super::advance::Run;
use super::cache::Transaction;
use super::contain::catch_panic;
use super::definition::{Dispatch, Interaction, Token};
use super::record::{Admission, Batches, BranchRecord};
use super::{Error, Executor};
use crate::interaction::{Branch, MAX_BRANCHES, Unit};
use std::collections::BTreeSet;
use std::sync::Arc;

const MAX_BRANCH_ID_BYTES: usize = 128;

impl Executor {
    /// Completes a new operation's admission, and adds it to the transaction's uncommitted record.
    pub(super) async fn plan<'a>(
        &self,
        interaction: &'a Interaction,
        transaction: &mut Transaction,
        mut admission: Admission,
    ) -> Result<Run<'a>, Error> {
        let now = transaction.now_ms;
        let context = self.context(&admission, now);
        self.snapshot_audience(interaction, &context, &mut admission).await?;
        let branches = self.branches(interaction, &context, &admission)?;
        self.require_authentic_results(interaction, &admission, now)?;

        admission.needed = successes_needed(interaction, &branches)?;
        admission.votes_by_peer = interaction.rule.unit == Unit::Peer;
        admission.created_ms = now;
        admission.deadline_ms = Some(now + interaction.deadline_ms);
        if let Some(results) = &interaction.results {
            admission.wait_for_settled = results.wait_for_settled;
        }

        let admission = Arc::new(admission);
        transaction.record.admit(admission.clone(), branches);
        // No batch of requests has been published yet.
        transaction.record.progress.batches = Some(Batches::default());
        Ok(Run { interaction, context: self.context(&admission, now), admission })
    }

    /// Fails unless the deployment has evidence that only each peer can publish its own results.
    fn require_authentic_results(
        &self,
        interaction: &Interaction,
        admission: &Admission,
        now_ms: u64,
    ) -> Result<(), Error> {
        let Some(results) = &interaction.results else {
            return Ok(());
        };
        let channel = &results.receiver.channel;
        let check = |peer: &String| self.setup.evidence.publisher_identity(channel, peer, now_ms);
        Ok(admission.peers.iter().try_for_each(check)?)
    }

    /// Stores the audience's online and authorized peers in the admission.
    async fn snapshot_audience(
        &self,
        interaction: &Interaction,
        context: &Context,
        admission: &mut Admission,
    ) -> Result<(), Error> {
        let audience = &interaction.audience;
        let id = text_input(admission, &audience.input)?;
        let resolver = find(&self.setup.adapters.audiences, &audience.resolver)?;
        let members = self
            .call_adapter(resolver.resolve(context, audience.kind, &id))
            .await
            .map_err(|cause| Error::Unavailable(format!("cannot resolve the audience: {cause}")))?;

        if members.peers.is_empty() {
            let remedy = match audience.resolver.version.as_str() {
                DIRECTORY => format!("list its peers in nats.groups.{id}.peers"),
                other => format!("add it to the audience adapter `{other}`"),
            };
            return Err(Error::Audience(format!(
                "audience {id:?} is unknown or has no peers; check argument `{}`, or {remedy}",
                audience.input
            )));
        }

        let listed: Vec<_> = members
            .peers
            .iter()
            .filter(|(peer, _)| audience.include_sender || **peer != admission.sender_peer)
            .collect();
        if listed.len() > MAX_BRANCHES {
            return Err(Error::Audience(format!(
                "audience {id:?} has {} peers, and the limit is {MAX_BRANCHES}; split it",
                listed.len()
            )));
        }

        let online = listed.iter().filter(|(_, online)| **online || audience.include_offline);
        let online = self
            .without_idle_peers(interaction, online.map(|(peer, _)| peer.as_str()).collect())
            .await?;
        let allowed =
            self.authorize(interaction, context, Access::Admit, &online, &admission.input).await?;
        if allowed.peers.is_empty() {
            return Err(Error::Audience(format!(
                "audience {id:?} has no eligible peer ({} listed, {} reachable, 0 authorized); check the group's members and the revoked ids",
                listed.len(),
                online.len()
            )));
        }

        admission.audience_revision = members.revision;
        admission.policy_revision = allowed.revision;
        admission.peers = allowed.peers;
        Ok(())
    }

    /// With `offline: exclude`, drops the peers that have a consumer and are not pulling from it.
    async fn without_idle_peers<'a>(
        &self,
        interaction: &Interaction,
        peers: BTreeSet<&'a str>,
    ) -> Result<BTreeSet<&'a str>, Error> {
        if interaction.audience.include_offline {
            return Ok(peers);
        }
        let (Some(request), Some(consumer)) = (&interaction.request, &interaction.peer_consumer)
        else {
            return Ok(peers);
        };

        let parameters =
            request.address.0.iter().filter(|token| matches!(token, Token::Parameter(..)));
        if parameters.count() != 1 {
            // Other parameters may select the consumer, and they are bound only after admission.
            return Ok(peers);
        }

        // The only parameter is the peer, so replacing the wildcard gives its request's subject.
        let filter = request.address.filter();
        let consumers: Vec<_> =
            peers.iter().map(|peer| consumer.of(&filter.replace('*', peer))).collect();
        let pulling = self.setup.transport.are_pulling(&consumers).await.map_err(|cause| {
            Error::Unavailable(format!("cannot tell which peers are online: {cause}"))
        })?;
        Ok(peers
            .into_iter()
            .zip(pulling)
            .filter_map(|(peer, pulling)| pulling.then_some(peer))
            .collect())
    }

    /// Splits the work as the interaction's `dispatch` declares: one branch for each peer, one for
    /// a selected peer, or those that the caller lists.
    fn branches(
        &self,
        interaction: &Interaction,
        context: &Context,
        admission: &Admission,
    ) -> Result<Vec<BranchRecord>, Error> {
        let peers = &admission.peers;
        // A branch that the caller has not named takes its peer's id as its own.
        let branch_for = |peer: &String| BranchRecord::new(peer, peer, Branch::NEW);

        match &interaction.dispatch {
            Dispatch::Direct if peers.len() > 1 => Err(Error::Audience(format!(
                "direct dispatch needs one peer, but the audience has {}",
                peers.len()
            ))),
            Dispatch::Direct | Dispatch::Independent => Ok(peers.iter().map(branch_for).collect()),
            Dispatch::OneEligible(adapter) => {
                let select = find(&self.setup.adapters.selectors, adapter)?;
                let already_tried = [];
                let peer = catch_panic("selector", || select(context, peers, &already_tried))?;
                let peer = peer.filter(|peer| peers.contains(peer));
                let peer = peer.ok_or_else(|| {
                    Error::Audience("the selection adapter chose no eligible peer".into())
                })?;
                Ok(vec![branch_for(&peer)])
            }
            Dispatch::Branches(input) => manifest(input, admission, Branch::NEW),
            // Another application has sent the requests, so this one only gathers the results.
            Dispatch::None(input) => manifest(input, admission, Branch::GATHERED),
        }
    }
}

/// The number of branches or peers that must succeed. Fails if there are not that many.
fn successes_needed(interaction: &Interaction, branches: &[BranchRecord]) -> Result<u64, Error> {
    // `at` is a branch's current status. The completion rule counts either peers or branches.
    let states = branches.iter().map(|branch| (branch.peer.as_str(), branch.at.state));
    let available = interaction.rule.tally(states).units;
    let needed = interaction.rule.threshold(available);
    if needed > available {
        return Err(Error::Quorum { needed, units: available });
    }
    Ok(needed)
}

/// Reads the branches from a manifest: an argument in which the caller lists each branch with its
/// peer.
fn manifest(
    input: &str,
    admission: &Admission,
    initial: Branch,
) -> Result<Vec<BranchRecord>, Error> {
    let items = admission.input[input].as_array().map_or(&[][..], Vec::as_slice);
    if !(1..=MAX_BRANCHES).contains(&items.len()) {
        return Err(Error::Input(format!(
            "`{input}` must list 1 to {MAX_BRANCHES} branches, not {}",
            items.len()
        )));
    }

    let mut used_ids = BTreeSet::new();
    let mut branches = Vec::new();
    for (index, item) in items.iter().enumerate() {
        let [id, peer] =
            ["branchId", "peerId"].map(|field| item[field].as_str().unwrap_or_default());
        // The id becomes part of a message header.
        if !(1..=MAX_BRANCH_ID_BYTES).contains(&id.len())
            || !id.bytes().all(|byte| byte.is_ascii_graphic())
            || !used_ids.insert(id)
        {
            return Err(Error::Input(format!(
                "/{input}/{index}/branchId must be unique, and 1 to 128 visible ASCII characters"
            )));
        }

        if !admission.peers.contains(peer) {
            return Err(Error::Audience(format!(
                "/{input}/{index}/peerId is not an eligible peer of the audience; check the group's members and the revoked ids"
            )));
        }
        branches.push(BranchRecord::new(id, peer, initial));
    }
    Ok(branches)
}
