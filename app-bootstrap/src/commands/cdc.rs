//! Connects `countersign cdc` to the profile's services.

use super::{cutover, operator};
use crate::config::{Profile, Secret};
use crate::runtime::process::{ProcessClock, ProcessTimer};
use inbound_cli::{CdcCommand, CdcSession, Exit};
use std::sync::Arc;

pub(super) async fn run(
    command: CdcCommand<Secret>,
    profile: &Profile,
    json: bool,
) -> anyhow::Result<Exit> {
    profile.require_kafka("CDC")?;
    let store = cutover::store(profile, &command.user())?;
    let session = CdcSession {
        cdc: crate::brokers::kafka::cdc::open(profile, store)?,
        operator: operator::local_user()?,
        clock: Arc::new(ProcessClock::start()),
        timer: Arc::new(ProcessTimer),
        json,
    };
    command.run(&session).await
}
