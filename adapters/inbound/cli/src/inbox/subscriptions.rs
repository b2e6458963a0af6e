//! `countersign subscriptions list`. The group's actions are built from their descriptors.

use crate::Exit;
use crate::operator::render;
use crate::operator::session::Session;
use clap::Subcommand;
use library_operator_api::subscriptions::SubscriptionList;

#[derive(Debug, Subcommand)]
pub enum Subscriptions {
    /// List webhook subscriptions and Rust consumers with their state and lag
    List,
}

impl Subscriptions {
    pub(crate) async fn run(self, session: &Session) -> anyhow::Result<Exit> {
        let Self::List = self;
        let list: SubscriptionList = session.get("subscriptions").await?;
        for subscription in &list.subscriptions {
            session.print(subscription, render::subscription)?;
        }
        Ok(Exit::Done)
    }
}
