//! `countersign subscriptions`: state and lag, and recovery from topic changes.

use crate::Exit;
use crate::operator::action::Justification;
use crate::operator::render;
use crate::operator::session::{Session, segment};
use clap::Subcommand;
use library_operator_api::subscriptions::SubscriptionList;
use library_operator_api::wire::ReasonRequest;

#[derive(Debug, Subcommand)]
pub enum Subscriptions {
    /// List webhook subscriptions and Rust consumers with their state and lag
    List,
    /// Accept a cluster change or log truncation, and resume at the start of the affected partitions
    Reset {
        /// Subscription name
        subscription: String,
        #[command(flatten)]
        why: Justification,
    },
    /// Send to added partitions without waiting for lagging consumers, which may then see events out of order
    ForceHandover {
        /// Destination whose topic has new partitions
        destination: String,
        #[command(flatten)]
        why: Justification,
    },
}

impl Subscriptions {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let (path, why, message) = match self {
            Self::List => {
                let list: SubscriptionList = session.get("subscriptions").await?;
                for subscription in &list.subscriptions {
                    session.print(subscription, render::subscription)?;
                }
                return Ok(Exit::Done);
            }
            Self::Reset { subscription, why } => (
                format!("subscriptions/{}/reset", segment(&subscription)),
                why,
                format!("{subscription}: resumes at the start of the affected partitions"),
            ),
            Self::ForceHandover { destination, why } => (
                format!("handovers/{}/force", segment(&destination)),
                why,
                format!(
                    "{destination}: delivery to the new partitions no longer waits for consumers"
                ),
            ),
        };
        let request: ReasonRequest = why.request();
        session.execute(&path, &why, &request, message).await
    }
}
