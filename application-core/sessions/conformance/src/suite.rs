//! Cases for the [`CommandStore`] port: a command is admitted once, leased to one worker, and has
//! one outcome.
//!
//! A session's *head* is the number of its latest update. The number in `Accepted(1)` or `Saved(2)`
//! is that of the update that was written. The sessions here belong to an imaginary printer. The
//! case names come from the draft of DASP, the sessions' protocol.

use crate::Subject;
use domain_core::command::{Command, Receipt, UpdateKind};
use domain_core::identity::{ActorId, ClaimToken, CommandId, CommandName, SessionId};
use futures_util::future::join_all;
use sessions_core::Session;
use sessions_core::ports::{CommandStore, Report, Reported};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LEASE: Duration = Duration::from_secs(60);
const WORKERS: [ClaimToken; 2] =
    [ClaimToken::from_random([1; 16]), ClaimToken::from_random([2; 16])];

/// A session capacity, in updates, that no case exhausts.
const AMPLE_CAPACITY: i64 = 100;
/// The cursor before a session's first update.
const START: i64 = 0;
/// A page size that covers all the updates of any case.
const WHOLE_LOG: u32 = 100;

fn new_id() -> CommandId {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    CommandId::parse(format!("command-{number}")).expect("valid")
}

/// How a worker got a command.
#[derive(Debug, PartialEq)]
enum Dispatch {
    First,
    /// Another worker's lease has expired, so the command may already have run.
    TakenOver,
}

impl Dispatch {
    fn new(again: bool) -> Self {
        if again { Self::TakenOver } else { Self::First }
    }
}

fn session(id: &str, capacity: i64) -> Session {
    Session {
        id: SessionId::parse(id).expect("valid"),
        actor: ActorId::parse("printer").expect("valid"),
        profile: "https://example.org/printing#1".to_owned(),
        capacity,
    }
}

/// Opens a new session, and asserts that its head is 0.
async fn open(store: &dyn CommandStore, id: &str, capacity: i64) -> Session {
    let session = session(id, capacity);
    let opened = store.open(&session).await;
    assert_eq!(opened.expect("store call"), Some(0));
    session
}

fn print_command(session: &Session, id: CommandId, input: &str) -> Command {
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
pub async fn run_admission(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", AMPLE_CAPACITY).await;
    let command = print_command(&session, new_id(), r#"{"pages":1}"#);
    let receipts = join_all((0..50).map(|_| store.admit(None, &command))).await;
    let accepted = receipts.iter().filter(|receipt| match receipt {
        Ok(Receipt::Accepted(1)) => true,
        Ok(Receipt::Duplicate(1)) => false,
        other => panic!("{other:?}"),
    });
    assert_eq!(accepted.count(), 1);

    let (updates, head) = store
        .updates(&session.id, START, WHOLE_LOG)
        .await
        .expect("store call")
        .expect("the session exists");
    assert_eq!((updates.len(), head), (1, 1));
    assert_eq!(
        (updates[0].kind, &updates[0].command, &updates[0].data),
        (UpdateKind::Accepted, &command.id, &command.input)
    );
}

/// A client that lost its receipt can retry before or after the command ends, without running it
/// again.
pub async fn run_retry(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", AMPLE_CAPACITY).await;
    let command = print_command(&session, new_id(), "{}");
    assert_eq!(admit(store, &command).await, Receipt::Accepted(1));
    assert_eq!(admit(store, &command).await, Receipt::Duplicate(1));

    let dispatched = store.dispatch(&session.id, WORKERS[0], LEASE).await;
    let dispatched = dispatched.expect("store call").expect("a command is pending");
    assert_eq!(dispatched.command, command);
    assert_eq!(Dispatch::new(dispatched.again), Dispatch::First);
    assert_eq!(admit(store, &command).await, Receipt::Duplicate(1));

    let done = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert_eq!(done, Reported::Saved(2));
    assert_eq!(admit(store, &command).await, Receipt::Duplicate(1));

    let next = store.dispatch(&session.id, WORKERS[1], LEASE).await;
    assert_eq!(next.expect("store call"), None);
}

/// An admitted id is bound to its session, name and exact input. A rejected id stays available.
pub async fn run_conflict(subject: &dyn Subject) {
    let store = subject.commands();
    let (a, b) = (open(store, "a", AMPLE_CAPACITY).await, open(store, "b", AMPLE_CAPACITY).await);
    let command = print_command(&a, new_id(), r#"{"text":"é"}"#);
    let nowhere = print_command(&session("nowhere", 1), command.id.clone(), "{}");
    assert_eq!(admit(store, &nowhere).await, Receipt::NoSession);
    assert_eq!(admit(store, &command).await, Receipt::Accepted(1));

    // The last input looks the same, but spells `é` with a combining accent.
    let inputs = ["{}", r#"{"text":null}"#, r#"{"text":""}"#, "{\"text\":\"e\u{301}\"}"];
    for input in inputs {
        let other = print_command(&a, command.id.clone(), input);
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
        let id = new_id();
        let [first, second] = [&a, &b].map(|session| print_command(session, id.clone(), "{}"));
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
pub async fn run_outcome(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", AMPLE_CAPACITY).await;

    for kind in [UpdateKind::Completed, UpdateKind::Failed, UpdateKind::Cancelled] {
        let command = print_command(&session, new_id(), "{}");
        admit(store, &command).await;
        let early = report(store, WORKERS[0], &command.id, kind).await;
        assert_eq!(early, Reported::NotYours, "the command was not dispatched");

        let status = || store.command_status(&session.id, &command.id);
        let pending = status().await.expect("store call");
        assert_eq!(pending.expect("it was admitted").outcome, None);

        let dispatched_command = store.dispatch(&session.id, WORKERS[0], LEASE).await;
        assert!(dispatched_command.expect("store call").is_some());
        let progress = report(store, WORKERS[0], &command.id, UpdateKind::Application).await;
        let ended = report(store, WORKERS[0], &command.id, kind).await;
        let (Reported::Saved(progress), Reported::Saved(ended)) = (progress, ended) else {
            panic!("the command is the worker's");
        };
        assert_eq!(ended, progress + 1);

        let saved = status().await.expect("store call");
        let saved = saved.expect("it was admitted").outcome.expect("it ended");
        assert_eq!((saved.kind, saved.sequence), (kind, ended));

        for later in [UpdateKind::Completed, UpdateKind::Application, kind] {
            let later = report(store, WORKERS[0], &command.id, later).await;
            assert_eq!(later, Reported::Ended(saved.clone()));
        }

        // The late reports added no update after the outcome.
        let (updates, _) = store
            .updates(&session.id, ended - 1, 10)
            .await
            .expect("store call")
            .expect("the session exists");
        assert_eq!(updates, [saved]);
    }

    let unknown = store.command_status(&session.id, &new_id()).await;
    assert_eq!(unknown.expect("store call"), None);
}

/// A worker that takes over an expired lease learns that the command may have run, and the previous
/// worker is fenced.
pub async fn run_uncertain(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", AMPLE_CAPACITY).await;
    let command = print_command(&session, new_id(), "{}");
    admit(store, &command).await;

    let dispatch_to = async |worker| {
        let dispatched_command = store.dispatch(&session.id, worker, LEASE).await;
        let dispatched_command = dispatched_command.expect("store call");
        dispatched_command.map(|dispatched| Dispatch::new(dispatched.again))
    };
    assert_eq!(dispatch_to(WORKERS[0]).await, Some(Dispatch::First));

    subject.pass(LEASE / 2).await;
    assert_eq!(dispatch_to(WORKERS[1]).await, None, "the first worker holds the lease");
    assert_eq!(dispatch_to(WORKERS[0]).await, None, "this call renews the lease");

    // The renewed lease outlasts the original one, and then expires too.
    subject.pass(LEASE * 3 / 4).await;
    assert_eq!(dispatch_to(WORKERS[1]).await, None);
    subject.pass(LEASE / 2).await;
    assert_eq!(dispatch_to(WORKERS[1]).await, Some(Dispatch::TakenOver));

    let late = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert_eq!(late, Reported::NotYours);
    let uncertain = report(store, WORKERS[1], &command.id, UpdateKind::Uncertain).await;
    assert_eq!(uncertain, Reported::Saved(2));

    let late = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert!(matches!(late, Reported::Ended(update) if update.kind == UpdateKind::Uncertain));

    // The lease expired, as in a database outage, but no other worker took over, so the report
    // still counts.
    let command = print_command(&session, new_id(), "{}");
    admit(store, &command).await;
    assert_eq!(dispatch_to(WORKERS[0]).await, Some(Dispatch::First));

    subject.pass(LEASE * 2).await;
    let late = report(store, WORKERS[0], &command.id, UpdateKind::Completed).await;
    assert_eq!(late, Reported::Saved(4));
}

/// Updates can be read in pages, without gaps, while more are being written.
pub async fn run_replay(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", 1_000).await;
    // Each of the 30 admissions writes one update.
    let commands: Vec<_> = (0..30).map(|_| print_command(&session, new_id(), "{}")).collect();
    let page_size: u32 = 7;
    let write = join_all(commands.iter().map(|command| store.admit(None, command)));

    let read = async {
        let mut received = Vec::new();
        while received.len() < commands.len() {
            let after = i64::try_from(received.len()).expect("few");
            let page = store.updates(&session.id, after, page_size).await;
            let (page, head) = page.expect("store call").expect("the session exists");
            assert!(page.len() <= page_size as usize);
            assert_eq!(page.is_empty(), after == head, "only the page at the head is empty");
            received.extend(page);
        }
        received
    };
    let (_, received) = futures_util::future::join(write, read).await;
    let sequences: Vec<_> = received.iter().map(|update| update.sequence).collect();
    assert_eq!(sequences, (1..=30).collect::<Vec<_>>());

    let again = store.updates(&session.id, START, WHOLE_LOG).await;
    assert_eq!(again.expect("store call"), Some((received, 30)));
}

/// A cursor at or past the end returns no updates. An unknown session returns `None`.
pub async fn run_cursor(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", AMPLE_CAPACITY).await;
    admit(store, &print_command(&session, new_id(), "{}")).await;
    let head = 1;
    for after in [head, head + 1, Session::LARGEST] {
        let nothing = store.updates(&session.id, after, 10).await;
        assert_eq!(nothing.expect("store call"), Some((Vec::new(), head)));
    }
    let nowhere = SessionId::parse("nowhere").expect("valid");
    let nowhere = store.updates(&nowhere, 0, 10).await;
    assert_eq!(nowhere.expect("store call"), None);
}

/// A restarted process sees the same state and continues the unfinished commands.
pub async fn run_restart(subject: &dyn Subject) {
    let store = subject.commands();
    let session = open(store, "a", AMPLE_CAPACITY).await;
    let [ended, begun, queued] = [(); 3].map(|()| print_command(&session, new_id(), "{}"));
    for command in [&ended, &begun, &queued] {
        admit(store, command).await;
    }

    let dispatch_to = async |store: &dyn CommandStore, worker| {
        let dispatched_command = store.dispatch(&session.id, worker, LEASE).await;
        let dispatched_command =
            dispatched_command.expect("store call").expect("a command is pending");
        (dispatched_command.command, Dispatch::new(dispatched_command.again))
    };
    assert_eq!(dispatch_to(store, WORKERS[0]).await, (ended.clone(), Dispatch::First));

    report(store, WORKERS[0], &ended.id, UpdateKind::Completed).await;
    assert_eq!(dispatch_to(store, WORKERS[0]).await, (begun.clone(), Dispatch::First));
    let before = store.updates(&session.id, START, WHOLE_LOG).await;
    let before = before.expect("store call");

    let store = subject.restarted().await;
    let store = store.as_ref();
    let after = store.updates(&session.id, START, WHOLE_LOG).await;
    assert_eq!(after.expect("store call"), before);

    let opened = store.open(&session).await;
    assert_eq!(opened.expect("store call"), Some(4), "three admissions and one outcome");
    assert_eq!(admit(store, &ended).await, Receipt::Duplicate(1));
    assert_eq!(dispatch_to(store, WORKERS[1]).await, (queued, Dispatch::First));

    subject.pass(LEASE * 2).await;
    assert_eq!(dispatch_to(store, WORKERS[1]).await, (begun, Dispatch::TakenOver));
}

/// A full session admits no more commands, but its admitted commands can still finish.
pub async fn run_capacity(subject: &dyn Subject) {
    let store = subject.commands();
    // An admission also reserves an update for the outcome. Five updates therefore hold two
    // commands and one report of progress.
    let session = open(store, "a", 5).await;
    let [first, second, third] = [(); 3].map(|()| print_command(&session, new_id(), "{}"));
    assert_eq!(admit(store, &first).await, Receipt::Accepted(1));
    assert_eq!(admit(store, &second).await, Receipt::Accepted(2));
    assert_eq!(admit(store, &third).await, Receipt::Full);
    assert_eq!(admit(store, &first).await, Receipt::Duplicate(1));

    for (command, progress) in [(&first, Reported::Saved(3)), (&second, Reported::Full)] {
        let dispatched_command = store.dispatch(&session.id, WORKERS[0], LEASE).await;
        assert!(dispatched_command.expect("store call").is_some());
        let kind = UpdateKind::Application;
        assert_eq!(report(store, WORKERS[0], &command.id, kind).await, progress);
        let ended = report(store, WORKERS[0], &command.id, UpdateKind::Failed).await;
        assert!(matches!(ended, Reported::Saved(_)));
    }
    assert_eq!(admit(store, &third).await, Receipt::Full);

    let elsewhere = open(store, "b", 2).await;
    let third = print_command(&elsewhere, third.id, "{}");
    assert_eq!(admit(store, &third).await, Receipt::Accepted(1), "its id was free");

    let (updates, head) =
        store.updates(&session.id, 0, 10).await.expect("store call").expect("the session exists");
    assert_eq!((updates.len(), head), (5, 5));
}
