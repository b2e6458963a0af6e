//! A NATS pipeline must finish, and store each message once, if its executor is killed just before
//! or after any database commit, or loses the commit's reply. The pipeline `approveSite` runs
//! `inspect`, which asks three peers, and then publishes a notice. A proxy in front of PostgreSQL
//! injects the fault. The *executor* is the process that runs the pipeline.
//!
//! The pipeline and `inspect` are each an *operation*: a database row whose `revision` starts at 1
//! and rises with every commit. A name and a revision therefore identify one commit.
//!
//! These tests are slow, so by default each uses one single-node NATS server. One takes the oldest
//! version and the others the newest, to cover both; no fault depends on the version. With
//! `COUNTERSIGN_NATS_CLUSTER` set, each runs on a cluster of every version, and meets a second
//! fault: halfway through, the NATS node that leads the stream is killed.

use super::harness::{INPUT, PEERS, PlantHarness, Process, on_version};
use super::proxy::{contains, proxy};
use crate::server::{VERSIONS, until};
use rustix::process::Signal;
use serde_json::json;
use std::sync::{Arc, Mutex};

/// The version and the checksums of the oldest supported NATS server.
const OLDEST_SERVER: (&str, &str) = VERSIONS[0];
/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

/// Every operation commits at least twice: when it is admitted, and when its result is decided.
const MIN_COMMITS: u32 = 2;

/// PostgreSQL's `ReadyForQuery` message with the status `I`: no transaction is open.
const READY_OUTSIDE_TRANSACTION: &str = "Z\0\0\0\x05I";

/// A trigger that sends the notice `wrote NAME REVISION;` for each write to an operation, so that
/// the proxy sees it before the commit. Operations that are listed in `earlier` are left out.
const ANNOUNCE: &str = "
    CREATE TABLE public.earlier (id text COLLATE \"C\");
    CREATE FUNCTION public.announce() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        IF NEW.operation_id NOT IN (SELECT id FROM public.earlier) THEN
            RAISE INFO 'wrote % %;', NEW.name, NEW.revision;
        END IF;
        RETURN NULL;
    END $$;
    CREATE TRIGGER announce AFTER INSERT OR UPDATE OF revision ON countersign.interaction_operation
    FOR EACH ROW EXECUTE FUNCTION public.announce()";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    KillBeforeCommit,
    KillAfterCommit,
    LoseCommitReply,
}

/// The running executor, and the write at which it meets a fault.
struct Trap {
    process: Process,
    fault: Fault,
    write_notice: String,
    has_fired: bool,
}

impl Trap {
    /// Injects the fault once the server's responses in `history` have reached its moment. Returns
    /// whether the proxy must cut the connection.
    fn fire_if_reached(&mut self, history: &[u8]) -> bool {
        let reached = contains(history, &self.write_notice)
            && (self.fault == Fault::KillBeforeCommit || contains(history, "COMMIT\0"));
        if self.has_fired || !reached {
            return false;
        }
        if self.fault != Fault::LoseCommitReply {
            self.process.signal(Signal::KILL);
        }
        self.has_fired = true;
        true
    }
}

/// Starts one pipeline for each commit, with the fault at that commit, and then has `serve` finish
/// them all.
fn at_every_commit(mut harness: PlantHarness, fault: Fault) {
    let url = harness.database.clone().unwrap();
    harness.execute(&url, ANNOUNCE).unwrap();
    let trap: Arc<Mutex<Option<Trap>>> = Arc::default();
    let (proxy_trap, mut proxied) = (trap.clone(), url::Url::parse(&url).unwrap());
    let upstream = format!("{}:{}", proxied.host_str().unwrap(), proxied.port().unwrap_or(5432));
    let port = proxy(upstream, move |history| {
        let cut =
            proxy_trap.lock().unwrap().as_mut().is_some_and(|trap| trap.fire_if_reached(history));
        // The history covers one transaction, so that a `COMMIT` in it belongs to its writes.
        if contains(history, READY_OUTSIDE_TRANSACTION) {
            history.clear();
        }
        cut
    });

    proxied.set_host(Some("127.0.0.1")).unwrap();
    proxied.set_port(Some(port)).unwrap();
    harness.write_profile("proxied", &harness.nats.urls(), Some(proxied.as_str()));
    harness.start_workers();

    // Aim the fault at each revision in turn. The first that is never written ends the inner loop.
    let mut keys = Vec::new();
    for name in ["inspect", "approveSite"] {
        for revision in 1_u32.. {
            let key = format!("{name}-{revision}");
            // The pipelines of earlier rounds must not trigger this round's fault.
            harness.execute(&url, "INSERT INTO public.earlier SELECT operation_id FROM countersign.interaction_operation").unwrap();
            let mut armed = trap.lock().unwrap();
            let process = harness.spawn(
                "proxied",
                &["operation", "start", "approveSite", "--key", &key, "--input", INPUT],
            );

            *armed = Some(Trap {
                process,
                fault,
                write_notice: format!("wrote {name} {revision};"),
                has_fired: false,
            });
            drop(armed);
            keys.push(key);

            let finished = until("the command ends", || {
                trap.lock().unwrap().take_if(|trap| trap.process.0.try_wait().unwrap().is_some())
            });
            if !finished.has_fired {
                // The lower bound keeps the test from passing with a trap that never fires.
                let commits = revision - 1;
                println!("{fault:?}: {name} has {commits} commits");
                assert!(commits >= MIN_COMMITS, "{name} has at least an admission and a decision");
                break;
            }
        }

        // The second fault: on a cluster, the pipelines that were interrupted so far must also
        // survive the loss of the stream's leader. On a single server this does nothing.
        if name == "inspect" {
            harness.lose_leader();
        }
    }

    // Starting with a used key returns the existing pipeline. Its second step is the notice.
    let _executor = harness.serve();
    let ids: Vec<_> = keys.iter().map(|key| harness.start("approveSite", key)).collect();
    for id in &ids {
        assert_eq!(harness.wait_for_success(id)["steps"][1]["state"], json!("SUCCEEDED"));
    }

    // Each pipeline asks every peer once, and publishes one notice.
    let count = ids.len() as u64;
    assert_eq!(
        (harness.stored_count("ask"), harness.stored_count("notice")),
        (count * PEERS.len() as u64, count),
        "each message is stored once"
    );
}

#[test]
fn resumes_after_sigkill_before_every_commit() {
    on_version(OLDEST_SERVER, |deployment| {
        at_every_commit(PlantHarness::on_postgres(deployment, &[]), Fault::KillBeforeCommit)
    });
}

#[test]
fn resumes_after_sigkill_after_every_commit() {
    on_version(NEWEST_SERVER, |deployment| {
        at_every_commit(PlantHarness::on_postgres(deployment, &[]), Fault::KillAfterCommit)
    });
}

#[test]
fn resumes_after_losing_the_reply_to_every_commit() {
    on_version(NEWEST_SERVER, |deployment| {
        at_every_commit(PlantHarness::on_postgres(deployment, &[]), Fault::LoseCommitReply)
    });
}
