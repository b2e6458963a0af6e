//! `countersign subscriptions list`. `operator::described` generates the other subcommands.

use super::render;
use crate::Exit;
use crate::operator::session::Session;
use clap::Subcommand;
use library_operator_api::subscriptions::SubscriptionList;

#[derive(Debug, Subcommand)]
pub enum Subscriptions {
    /// List the subscriptions of workers and webhooks, and the Rust consumers, with their state and
    /// lag. Also list consumers that only call `receive`
    List {
        /// List only the consumers that only call `receive`; --json omits them without this flag
        #[arg(long)]
        receive_only: bool,
    },
}

impl Subscriptions {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let Self::List { receive_only } = self;
        let list: SubscriptionList = session.get("subscriptions").await?;
        if !receive_only {
            for subscription in &list.subscriptions {
                session.print(subscription, render::subscription)?;
            }
        }

        // Scripts expect every line of JSON to have the same members.
        if receive_only || !session.json {
            for consumer in &list.receive_only {
                session.print(consumer, render::receive_only)?;
            }
        }
        Ok(Exit::Done)
    }
}
