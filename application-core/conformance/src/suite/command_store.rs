//! Cases for the [`CommandStore`] port: a command is stored (admitted) once, leased to one worker,
//! and has one outcome. The number in `Accepted(1)` or `Saved(2)` is the sequence number of that
//! update in its session. The case names come from the draft of DASP, the protocol that sessions
//! follow.

use super::StoreSubject;
use super::helpers::command;
use application_core::operator::ports::{CommandStore, Receipt, Report, Reported};
use domain_core::command::{Command, Session, UpdateKind};
use domain_core::identity::{ActorId, ClaimToken, CommandId, CommandName, SessionId};
use futures_util::future::join_all;
use std::time::Duration;

const LEASE: Duration = Duration::from_secs(60);
const WORKERS: [ClaimToken; 2] =
    [ClaimToken::from_random([1; 16]), ClaimToken::from_random([2; 16])];

fn session(id: &str, capacity: i64) -> Session {
    Session {
        id: SessionId::parse(id).expect("valid"),
        actor: ActorId::parse("printer").expect("valid"),
        profile: "https://example.org/printing#1".to_owned(),
        capacity,
    }
}

async fn open(store: &dyn CommandStore, id: &str, capacity: i64) -> Session {
    let session = session(id, capacity);
    let opened = store.open(&session).await;
    assert_eq!(opened.expect("store call"), Some(0));
    session
}

fn print(session: &Session, id: CommandId, input: &str) -> Command {
    Command {
        id,
        session: session.id.clone(),
        name: CommandName::parse("print").expect("valid"),
        input: input.to_owned(),
    }
}

async fn admit(store: &dyn CommandStore, command: &Command) -> Receipt {
    store.admit(None, command).await.expect("store call")
}

async fn report(
    store: &dyn CommandStore,
    worker: ClaimToken,
    command: &CommandId,
    kind: UpdateKind,
) -> Reported {
    let name = match kind {
        UpdateKind::Application => CommandName::parse("page").ok(),
        _ => None,
    };
    let data = format!(r#"{{"kind":"{kind}"}}"#);
    let report = Report { kind, name, data };
    let reported = store.report(worker, command, &report).await;
    reported.expect("store call")
}

/// Fifty identical concurrent commands are admitted once, and all receive the same sequence number.
pub async fn run_admission(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 100).await;
    let command = print(&session, command(), r#"{"pages":1}"#);
    let receipts = join_all((0..50).map(|_| store.admit(None, &command))).await;
    let accepted = receipts.iter().filter(|receipt| match receipt {
        Ok(Receipt::Accepted(1)) => true,
        Ok(Receipt::Duplicate(1)) => false,
        other => panic!("{other:?}"),
    });
    assert_eq!(accepted.count(), 1);

    let (updates, head) =
        store.updates(&session.id, 0, 100).await.expect("store call").expect("the session exists");
    assert_eq!((updates.len(), head), (1, 1));
    assert_eq!(
        (updates[0].kind, &updates[0].command, &updates[0].data),
        (UpdateKind::Accepted, &command.id, &command.input)
    );
}

/// A client that lost its receipt can retry before or after the command ends, without running it
/// again.
pub async fn run_retry(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 100).await;
    let command = print(&session, command(), "{}");
    assert_eq!(admit(store, &command).await, Receipt::Accepted(1));
    assert_eq!(admit(store, &command).await, Receipt::Duplicate(1));

    let dispatched = store.dispatch(&session.id, WORKERS[0], LEASE).await;
    let dispatched = dispatched.expect("store call").expect("a command is pending");
    assert_eq!((&dispatched.command, dispatched.again), (&command, false));
    assert_eq!(admit(store, &command).await, Receipt::Duplicate(1));

    let done = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert_eq!(done, Reported::Saved(2));
    assert_eq!(admit(store, &command).await, Receipt::Duplicate(1));

    let next = store.dispatch(&session.id, WORKERS[1], LEASE).await;
    assert_eq!(next.expect("store call"), None);
}

/// An admitted id is bound to its session, name and exact input. A rejected id stays available.
pub async fn run_conflict(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let (a, b) = (open(store, "a", 100).await, open(store, "b", 100).await);
    let command = print(&a, command(), r#"{"text":"é"}"#);
    let nowhere = print(&session("nowhere", 1), command.id.clone(), "{}");
    assert_eq!(admit(store, &nowhere).await, Receipt::NoSession);
    assert_eq!(admit(store, &command).await, Receipt::Accepted(1));

    let inputs = ["{}", r#"{"text":null}"#, r#"{"text":""}"#, "{\"text\":\"e\u{301}\"}"];
    for input in inputs {
        let other = print(&a, command.id.clone(), input);
        assert_eq!(admit(store, &other).await, Receipt::Conflict, "{input}");
    }

    let mut other = command.clone();
    other.name = CommandName::parse("scan").expect("valid");
    assert_eq!(admit(store, &other).await, Receipt::Conflict);

    other = command.clone();
    other.session = b.id.clone();
    assert_eq!(admit(store, &other).await, Receipt::Conflict);

    // If two sessions submit the same id concurrently, exactly one is admitted.
    for _ in 0..10 {
        let id = super::helpers::command();
        let [first, second] = [&a, &b].map(|session| print(session, id.clone(), "{}"));
        let (first, second) =
            futures_util::future::join(store.admit(None, &first), store.admit(None, &second)).await;
        let receipts = [first, second].map(|receipt| receipt.expect("store call"));
        let conflicts = receipts.iter().filter(|one| **one == Receipt::Conflict);
        assert_eq!(conflicts.count(), 1, "{receipts:?}");
    }

    let mut other = a.clone();
    other.actor = ActorId::parse("scanner").expect("valid");
    let opened = store.open(&other).await;
    assert_eq!(opened.expect("store call"), None, "the session belongs to another actor");
}

/// A command has one outcome, which later reports cannot change.
pub async fn run_outcome(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 100).await;

    for kind in [UpdateKind::Completed, UpdateKind::Failed, UpdateKind::Cancelled] {
        let command = print(&session, command(), "{}");
        admit(store, &command).await;
        let early = report(store, WORKERS[0], &command.id, kind).await;
        assert_eq!(early, Reported::NotYours, "the command was not dispatched");

        let status = || store.command_status(&session.id, &command.id);
        let pending = status().await.expect("store call");
        assert_eq!(pending.expect("it was admitted").outcome, None);

        let dispatched_command = store.dispatch(&session.id, WORKERS[0], LEASE).await;
        assert!(dispatched_command.expect("store call").is_some());
        let page = report(store, WORKERS[0], &command.id, UpdateKind::Application).await;
        let ended = report(store, WORKERS[0], &command.id, kind).await;
        let (Reported::Saved(page), Reported::Saved(ended)) = (page, ended) else {
            panic!("the command is the worker's");
        };
        assert_eq!(ended, page + 1);

        let saved = status().await.expect("store call");
        let saved = saved.expect("it was admitted").outcome.expect("it ended");
        assert_eq!((saved.kind, saved.sequence), (kind, ended));

        for later in [UpdateKind::Completed, UpdateKind::Application, kind] {
            let later = report(store, WORKERS[0], &command.id, later).await;
            assert_eq!(later, Reported::Ended(saved.clone()));
        }

        let (updates, _) = store
            .updates(&session.id, ended - 1, 10)
            .await
            .expect("store call")
            .expect("the session exists");
        assert_eq!(updates, [saved]);
    }

    let unknown = store.command_status(&session.id, &command()).await;
    assert_eq!(unknown.expect("store call"), None);
}

/// A worker that takes over an expired lease learns that the command may have run, and the previous
/// worker is fenced.
pub async fn run_uncertain(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 100).await;
    let command = print(&session, command(), "{}");
    admit(store, &command).await;

    let dispatch_to = async |worker| {
        let dispatched_command = store.dispatch(&session.id, worker, LEASE).await;
        let dispatched_command = dispatched_command.expect("store call");
        dispatched_command.map(|dispatched_command| dispatched_command.again)
    };
    assert_eq!(dispatch_to(WORKERS[0]).await, Some(false));

    subject.pass(LEASE / 2).await;
    assert_eq!(dispatch_to(WORKERS[1]).await, None, "the first worker holds the lease");
    assert_eq!(dispatch_to(WORKERS[0]).await, None, "this call renews the lease");

    subject.pass(LEASE * 3 / 4).await;
    assert_eq!(dispatch_to(WORKERS[1]).await, None);
    subject.pass(LEASE / 2).await;
    assert_eq!(dispatch_to(WORKERS[1]).await, Some(true));

    let late = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert_eq!(late, Reported::NotYours);
    let uncertain = report(store, WORKERS[1], &command.id, UpdateKind::Uncertain).await;
    assert_eq!(uncertain, Reported::Saved(2));

    let late = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert!(matches!(late, Reported::Ended(update) if update.kind == UpdateKind::Uncertain));

    // The lease expired, as in a database outage, but no other worker took over, so the report
    // still counts.
    let command = print(&session, self::command(), "{}");
    admit(store, &command).await;
    assert_eq!(dispatch_to(WORKERS[0]).await, Some(false));

    subject.pass(LEASE * 2).await;
    let late = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert_eq!(late, Reported::Saved(4));
}

/// Updates can be read in pages, without gaps, while more are being written.
pub async fn run_replay(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 1_000).await;
    let commands: Vec<_> = (0..30).map(|_| print(&session, command(), "{}")).collect();
    let write = join_all(commands.iter().map(|command| store.admit(None, command)));

    let read = async {
        let mut seen = Vec::new();
        while seen.len() < commands.len() {
            let after = i64::try_from(seen.len()).expect("few");
            let part = store.updates(&session.id, after, 7).await;
            let (part, head) = part.expect("store call").expect("the session exists");
            assert!(part.len() <= 7 && (part.is_empty() == (after == head)));
            seen.extend(part);
        }
        seen
    };
    let (_, seen) = futures_util::future::join(write, read).await;
    let sequences: Vec<_> = seen.iter().map(|update| update.sequence).collect();
    assert_eq!(sequences, (1..=30).collect::<Vec<_>>());

    let again = store.updates(&session.id, 0, 100).await;
    assert_eq!(again.expect("store call"), Some((seen, 30)));
}

/// A cursor at or past the end returns no updates. An unknown session returns `None`.
pub async fn run_cursor(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 100).await;
    admit(store, &print(&session, command(), "{}")).await;
    for after in [1, 2, Session::LARGEST] {
        let nothing = store.updates(&session.id, after, 10).await;
        assert_eq!(nothing.expect("store call"), Some((Vec::new(), 1)));
    }
    let nowhere = SessionId::parse("nowhere").expect("valid");
    let nowhere = store.updates(&nowhere, 0, 10).await;
    assert_eq!(nowhere.expect("store call"), None);
}

/// A restarted process sees the same state and continues the unfinished commands.
pub async fn run_restart(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 100).await;
    let [ended, begun, queued] = [(); 3].map(|()| print(&session, command(), "{}"));
    for command in [&ended, &begun, &queued] {
        admit(store, command).await;
    }

    let dispatch_to = async |store: &dyn CommandStore, worker| {
        let dispatched_command = store.dispatch(&session.id, worker, LEASE).await;
        let dispatched_command =
            dispatched_command.expect("store call").expect("a command is pending");
        (dispatched_command.command, dispatched_command.again)
    };
    assert_eq!(dispatch_to(store, WORKERS[0]).await, (ended.clone(), false));

    report(store, WORKERS[0], &ended.id, UpdateKind::Completed).await;
    assert_eq!(dispatch_to(store, WORKERS[0]).await, (begun.clone(), false));
    let before = store.updates(&session.id, 0, 100).await;
    let before = before.expect("store call");

    let store = subject.restarted().await;
    let store = store.as_ref();
    let after = store.updates(&session.id, 0, 100).await;
    assert_eq!(after.expect("store call"), before);

    let opened = store.open(&session).await;
    assert_eq!(opened.expect("store call"), Some(4));
    assert_eq!(admit(store, &ended).await, Receipt::Duplicate(1));
    assert_eq!(dispatch_to(store, WORKERS[1]).await, (queued, false));

    subject.pass(LEASE * 2).await;
    assert_eq!(dispatch_to(store, WORKERS[1]).await, (begun, true));
}

/// A full session admits no more commands, but its admitted commands can still finish.
pub async fn run_capacity(subject: &dyn StoreSubject) {
    let store = subject.commands();
    let session = open(store, "a", 5).await;
    let [first, second, third] = [(); 3].map(|()| print(&session, command(), "{}"));
    assert_eq!(admit(store, &first).await, Receipt::Accepted(1));
    assert_eq!(admit(store, &second).await, Receipt::Accepted(2));
    assert_eq!(admit(store, &third).await, Receipt::Full);
    assert_eq!(admit(store, &first).await, Receipt::Duplicate(1));

    for (command, page) in [(&first, Reported::Saved(3)), (&second, Reported::Full)] {
        let dispatched_command = store.dispatch(&session.id, WORKERS[0], LEASE).await;
        assert!(dispatched_command.expect("store call").is_some());
        let kind = UpdateKind::Application;
        assert_eq!(report(store, WORKERS[0], &command.id, kind).await, page);
        let ended = report(store, WORKERS[0], &command.id, UpdateKind::Failed).await;
        assert!(matches!(ended, Reported::Saved(_)));
    }
    assert_eq!(admit(store, &third).await, Receipt::Full);

    let elsewhere = open(store, "b", 2).await;
    let third = print(&elsewhere, third.id, "{}");
    assert_eq!(admit(store, &third).await, Receipt::Accepted(1), "its id was free");

    let (updates, head) =
        store.updates(&session.id, 0, 10).await.expect("store call").expect("the session exists");
    assert_eq!((updates.len(), head), (5, 5));
}
