//! The outages that a long-running component goes through, and the limits that it must meet.
//! A `Site` is one test case's app, with a proxy in front of one dependency. During an outage, that
//! proxy stops forwarding without closing its connections.

use super::site::{Dependency, Site};
use crate::app::{LIMIT, within};
use crate::tcp_proxy::Outage;
use crate::{Random, pass};
use std::time::{Duration, Instant};
use tokio::time::timeout;

pub(super) const RECOVERY_LIMIT: Duration = Duration::from_mins(1);
const WORK_INTERVAL: Duration = Duration::from_secs(2);

/// A lone Sync message, with which sqlx checks a connection that returns to its pool.
const PING: &[u8] = b"S\0\0\0\x04";

/// How many further messages an outage waits for a ping.
const MOST_MESSAGES_BEFORE_PING: usize = 300;

/// A part of the product that runs through the outages.
pub(super) trait Component {
    /// `serve` abandons its work in flight after 25 seconds, and then needs a few to exit.
    const STOP_LIMIT: Duration = Duration::from_secs(35);

    /// Gives it more work, without waiting for the result.
    async fn submit(&mut self, site: &Site);

    /// Whether all work so far has had its effect.
    async fn has_caught_up(&mut self, site: &Site) -> bool;

    /// Asserts that its database pools can still use all their connections.
    async fn assert_full_pools(&mut self, _site: &Site) {}

    /// Sends SIGTERM, or completes a library's stop future, and asserts a clean end.
    async fn stop(self);
}

/// The kind, start and length of one outage.
#[derive(Debug)]
pub(super) struct Plan {
    /// `Silent` drops the traffic for good, and `Frozen` delivers it when the outage ends.
    kind: Outage,
    after_messages: usize,
    /// Whether the start then waits for a ping. Few random messages would be one.
    at_ping: bool,
    pub(super) length: Duration,
}

impl Plan {
    /// An outage of up to two minutes that starts within this many messages. Two in three are
    /// silent.
    pub(super) fn draw(random: &mut Random, messages: usize) -> Self {
        Self {
            kind: [Outage::Silent, Outage::Silent, Outage::Frozen][random.below(3)],
            after_messages: random.below(messages),
            at_ping: false,
            length: Duration::from_secs(1 + random.next() % 120),
        }
    }

    /// Makes the proxy start the outage at the planned message.
    pub(super) fn arm(&self, site: &Site) {
        println!("{}: {self:?}", site.case);

        let mut left_to_forward = self.after_messages;
        // A quiet pool keeps its connections, and may send no ping.
        let mut left_to_await_ping = if self.at_ping { MOST_MESSAGES_BEFORE_PING } else { 0 };
        site.proxy.start_outage_at(self.kind, move |message| {
            if left_to_forward > 0 {
                left_to_forward -= 1;
                return false;
            }
            if message != PING && left_to_await_ping > 0 {
                left_to_await_ping -= 1;
                return false;
            }
            true
        });
    }
}

/// Requires recovery after one outage, and a clean stop during a second.
pub(super) async fn exercise<C: Component>(site: &Site, mut random: Random, mut component: C) {
    catch_up(site, &mut component, LIMIT, "the first work is done").await;

    let mut outage = Plan::draw(&mut random, site.dependency.messages());
    outage.at_ping = site.dependency == Dependency::Postgres && random.one_in(2);
    work_through(site, &mut component, &outage).await;
    site.proxy.end_outage();

    let recovered = Instant::now();
    catch_up(site, &mut component, RECOVERY_LIMIT, "work resumes").await;
    println!("{}: resumed after {:.1?}", site.case, recovered.elapsed());

    if site.dependency == Dependency::Postgres {
        component.assert_full_pools(site).await;
        catch_up(site, &mut component, LIMIT, "blocked work is done").await;
    }

    let mut outage = Plan::draw(&mut random, site.dependency.messages());
    // The component is stopped at most 20 seconds into this outage, which does not end.
    outage.length /= 6;
    work_through(site, &mut component, &outage).await;

    let signalled = Instant::now();
    let stopped = timeout(C::STOP_LIMIT, component.stop()).await;
    assert!(stopped.is_ok(), "{}: no stop within {:?}", site.case, C::STOP_LIMIT);

    println!("{}: stopped after {:.1?}", site.case, signalled.elapsed());
}

/// Submits work once, and waits until all work is done. `condition` names the wait if it fails.
async fn catch_up(site: &Site, component: &mut impl Component, limit: Duration, condition: &str) {
    component.submit(site).await;
    within(limit, &format!("{}: {condition}", site.case), async || {
        component.has_caught_up(site).await.then_some(())
    })
    .await;
}

/// Submits work until the outage has started and lasted for its length.
async fn work_through(site: &Site, component: &mut impl Component, outage: &Plan) {
    outage.arm(site);
    within(LIMIT, &format!("{}: the outage starts", site.case), async || {
        component.submit(site).await;
        timeout(WORK_INTERVAL, site.proxy.outage_started()).await.ok()
    })
    .await;

    let started = Instant::now();
    while let Some(left) = outage.length.checked_sub(started.elapsed()) {
        component.submit(site).await;

        // With a large backlog, the time to recover would measure the machine's throughput.
        let interval = WORK_INTERVAL.max(started.elapsed() / 2);
        pass(left.min(interval)).await;
    }
}
