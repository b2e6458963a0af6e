//! The console's pages and actions for the outbox, its events, bulk actions and the audit log.

pub(crate) mod aggregates;
pub(crate) mod audit;
mod awaiting;
pub(crate) mod bulk;
pub(crate) mod bulk_actions;
pub(crate) mod chart;
pub(crate) mod consumers;
pub(crate) mod controls;
pub(crate) mod described;
mod development;
pub(crate) mod event;
pub(crate) mod event_actions;
pub(crate) mod events;
pub(crate) mod export;
pub(crate) mod outbox_actions;
pub(crate) mod overview;
mod remedy;
pub(crate) mod scheduled;
pub(crate) mod scheduled_event;
pub(crate) mod selected;
pub(crate) mod selected_actions;
