//! The summary that `bundle check` prints for a bundle that has passed.

use crate::model::{Contract, Model};
use crate::profile::Profile;
use std::collections::BTreeSet;
use std::fmt;

/// A summary of a successful check, with the obligations left to the deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    verified: Vec<Count>,
    obligations: BTreeSet<Obligation>,
    /// The channels that belong to other protocols than NATS.
    ignored: Count,
}

/// A number of things, such as "2 contracts".
#[derive(Clone, Debug, PartialEq, Eq)]
struct Count {
    number: usize,
    singular: &'static str,
}

/// A permission that cannot be checked offline, so that a NATS server must enforce it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Obligation {
    /// The deployment binding, which names the server.
    binding: String,
    rule: String,
}

impl Proof {
    pub(crate) fn of(model: &Model<'_>) -> Self {
        let contracts = &model.contracts;
        let count = |singular, size: fn(&Profile) -> usize| Count {
            number: contracts.iter().map(|contract| size(contract.profile)).sum(),
            singular,
        };
        let verified = vec![
            Count { number: contracts.len(), singular: "contract" },
            count("link", |profile| profile.links.len()),
            count("interaction", |profile| profile.interactions.len()),
            count("pipeline", |profile| profile.pipelines.len()),
            count("workflow", |profile| profile.workflows.len()),
        ];

        let ignored = contracts.iter().map(|contract| contract.ignored.channels).sum();
        Self {
            verified,
            obligations: contracts.iter().flat_map(obligations).collect(),
            ignored: Count { number: ignored, singular: "channel" },
        }
    }
}

fn obligations(contract: &Contract<'_>) -> Vec<Obligation> {
    let mut rules = Vec::new();

    // A subject that names its sender proves nothing unless the server restricts who may use it.
    for (name, channel) in &contract.channels {
        let profile = contract.profile.channels.get(*name);
        let identity = profile.and_then(|profile| profile.publisher_identity.as_ref());
        if let (Some(identity), Some(address)) = (identity, channel.address) {
            let placeholder = format!("{{{}}}", identity.peer_parameter);
            rules
                .push(format!("only peer P may publish to {}", address.replace(&placeholder, "P")));
        }
    }

    for (name, operation) in &contract.profile.operations {
        if operation.request_reply.is_some() {
            rules.push(format!("only the responders of `{name}` may reply to it"));
        }
    }

    let binding = &contract.profile.deployment.binding;
    rules.into_iter().map(|rule| Obligation { binding: binding.clone(), rule }).collect()
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = if self.number == 1 { "" } else { "s" };
        write!(f, "{} {}{plural}", self.number, self.singular)
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let present = self.verified.iter().filter(|count| count.number > 0);
        let counts: Vec<_> = present.map(Count::to_string).collect();
        write!(f, "{}: verified offline", counts.join(", "))?;

        for Obligation { binding, rule } in &self.obligations {
            write!(f, "\nbinding `{binding}` must enforce: {rule}")?;
        }

        if self.ignored.number > 0 {
            write!(f, "\nignored {} without a NATS server", self.ignored)?;
        }
        Ok(())
    }
}
