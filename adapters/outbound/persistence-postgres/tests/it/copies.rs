//! Tests how a process detects that its database may be a copy, such as a restored backup, which
//! must not send or consume events.
//!
//! `outbox_served_instance` records the addresses at which processes have used the database, and
//! its last *instance*: `START_TIME/DATABASE_OID/TABLE_OID`. There are two signs of a copy: other
//! object ids, or another instance at an unknown address. An operator then *claims* the database as
//! the production one, or *detaches* it as an independent outbox.
//!
//! The end-to-end tests make real dumps, snapshots and replicas; these change the recorded instance
//! instead.

use crate::test_db::{Login, TestDatabase, run};
use application_core::copies::CopySign;
use application_core::inbox::ports::{EventLog, GroupStore as _, LeaseOutcome};
use application_core::relay::ports::{LeaseRequest, RelayStore};
use domain_core::identity::ClaimToken;
use nats_core::ports::{Commit, Committed, InteractionStore as _, ListFilter, Summary};
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use sessions_core::ports::CommandStore as _;
use sqlx::{AssertSqlSafe, Executor as _};
use std::time::Duration;

/// Records another start time, with the same object ids.
const RESTART: &str = "UPDATE outbox_served_instance SET instance = '0/' || database_objects()";
/// Records other object ids too.
const RESTORE: &str = "UPDATE outbox_served_instance SET instance = '0/1/2'";

async fn execute(test_db: &TestDatabase, statements: &str) {
    let statements = format!("SET search_path = countersign; {statements}");
    test_db
        .session(Login::Owner)
        .await
        .execute(AssertSqlSafe(statements))
        .await
        .expect("valid SQL");
}

/// A new process whose URL lists these hosts. Each of them leads to the test server.
fn process(test_db: &TestDatabase, hosts: &[&str]) -> PostgresStore {
    let options = test_db.options(Login::Owner);
    let hosts = Vec::from_iter(hosts.iter().map(|host| format!("{host}:{}", options.get_port())));
    let server = testkit::postgres::server();
    let (login, _) = server.split_once('@').expect("a login");
    let url = format!("{login}@{}/{}", hosts.join(","), options.get_database().expect("a name"));
    PostgresStore::at(&url, TlsPolicy::Optional, 1).expect("a valid URL")
}

/// Starts to serve the database. Returns `served`, or the sign of a copy for which that is refused.
async fn enter_service(store: &PostgresStore) -> &'static str {
    match store.enter_service().await.expect("a database response") {
        None => "served",
        Some(CopySign::OtherObjects) => "objects",
        Some(CopySign::UnknownAddress(_)) => "address",
    }
}

// Host lists that reach the same server, but count as different addresses.
const FIRST: &[&str] = &["127.0.0.1"];
const SECOND: &[&str] = &["localhost"];
const BOTH: &[&str] = &["127.0.0.1", "localhost"];

#[test]
fn a_new_process_is_judged_by_object_ids_instance_and_address() {
    let development = format!("{RESTORE}; INSERT INTO outbox_development DEFAULT VALUES");
    // A database from an earlier release knows no address yet.
    let upgraded = format!("{RESTART}, addresses = DEFAULT");
    let claimed = format!("{RESTORE}; SELECT claim_outbox()");
    let detached = format!("{RESTORE}; SELECT detach_outbox()");

    run(async |test_db| {
        struct Case<'a> {
            situation: &'static str,
            served_at: &'static [&'static str],
            statements: &'a str,
            hosts: &'static [&'static str],
            expected: &'static str,
        }

        for Case { situation, served_at, statements, hosts, expected } in [
            Case {
                situation: "it was never served",
                served_at: FIRST,
                statements: "DELETE FROM outbox_served_instance",
                hosts: SECOND,
                expected: "served",
            },
            Case {
                situation: "a restart behind a known address",
                served_at: FIRST,
                statements: RESTART,
                hosts: FIRST,
                expected: "served",
            },
            Case {
                situation: "a failover to a listed host",
                served_at: BOTH,
                statements: RESTART,
                hosts: SECOND,
                expected: "served",
            },
            Case {
                situation: "another address for the running server",
                served_at: FIRST,
                statements: "",
                hosts: SECOND,
                expected: "served",
            },
            Case {
                situation: "other object ids at a known address",
                served_at: FIRST,
                statements: RESTORE,
                hosts: FIRST,
                expected: "objects",
            },
            Case {
                situation: "another instance at an unknown address",
                served_at: FIRST,
                statements: RESTART,
                hosts: SECOND,
                expected: "address",
            },
            Case {
                situation: "an upgraded database",
                served_at: FIRST,
                statements: &upgraded,
                hosts: SECOND,
                expected: "served",
            },
            Case {
                situation: "a claimed copy",
                served_at: FIRST,
                statements: &claimed,
                hosts: SECOND,
                expected: "served",
            },
            Case {
                situation: "a detached copy",
                served_at: FIRST,
                statements: &detached,
                hosts: SECOND,
                expected: "served",
            },
            Case {
                situation: "a development database",
                served_at: FIRST,
                statements: &development,
                hosts: SECOND,
                expected: "served",
            },
        ] {
            execute(test_db, "DELETE FROM outbox_served_instance").await;
            assert_eq!(enter_service(&process(test_db, served_at)).await, "served");
            execute(test_db, statements).await;

            let store = process(test_db, hosts);
            let is_predicted = store.copy_sign().await.unwrap().is_some();
            assert_eq!(enter_service(&store).await, expected, "{situation}");
            assert_eq!(is_predicted, expected != "served", "{situation}");
        }
    });
}

#[test]
fn only_a_process_that_enters_service_records_its_address() {
    run(async |test_db| {
        enter_service(&process(test_db, FIRST)).await;
        assert_eq!(process(test_db, SECOND).copy_sign().await.unwrap(), None);
        execute(test_db, RESTART).await;
        let second = process(test_db, SECOND);
        assert_eq!(enter_service(&second).await, "address");

        // A process at the known address shows that it was a restart.
        assert_eq!(enter_service(&process(test_db, FIRST)).await, "served");
        assert_eq!(enter_service(&second).await, "served");
        execute(test_db, RESTART).await;
        assert_eq!(enter_service(&process(test_db, SECOND)).await, "served");
    });
}

/// A process that was already serving the database has followed a switchover, so it is accepted.
/// It records the new instance and its address, which lets new processes in too.
#[test]
fn a_running_process_takes_its_database_along() {
    run(async |test_db| {
        let running = process(test_db, FIRST);
        enter_service(&running).await;

        // A logical replica has other object ids, and another system identifier.
        for moved in [&format!("{RESTORE}, system_identifier = 1"), RESTART] {
            execute(test_db, &format!("{moved}, addresses = '{{elsewhere}}'")).await;
            assert_eq!(enter_service(&running).await, "served");
            execute(test_db, RESTART).await;
            assert_eq!(enter_service(&process(test_db, FIRST)).await, "served");
        }
    });
}

#[test]
fn with_a_changing_address_only_object_ids_count() {
    run(async |test_db| {
        enter_service(&process(test_db, FIRST)).await;
        for (statements, expected) in [(RESTART, "served"), (RESTORE, "objects")] {
            execute(test_db, statements).await;
            assert_eq!(
                enter_service(&process(test_db, SECOND).with_changing_address()).await,
                expected
            );
        }
    });
}

/// The backup is older than the process, so it lacks the process's registration.
#[test]
fn a_running_process_that_meets_a_copy_loses_its_leases() {
    run(async |test_db| {
        let store = test_db.store(Login::Relay);
        let token = ClaimToken::from_random([1; 16]);
        let request = LeaseRequest {
            worker: "relay".to_owned(),
            workers: 1,
            token,
            duration: Duration::from_secs(60),
            busy: Vec::new(),
            leaving: false,
        };
        // Whether the process gets the relay's lease, and that of a subscription's event log.
        let leases = async || {
            let lanes = RelayStore::lease(&store, &request, None).await.unwrap().lanes;
            let log = EventLog::lease(&store, "billing", token).await.unwrap();
            (!lanes.is_empty(), log == LeaseOutcome::Granted)
        };
        assert_eq!(leases().await, (true, true));

        execute(test_db, &format!("{RESTORE}; DELETE FROM outbox_registration")).await;
        assert_eq!(leases().await, (false, false));

        execute(test_db, "SELECT claim_outbox()").await;
        assert_eq!(leases().await, (true, true));
    });
}

/// The first commit of a NATS operation, which is due at once unless it is settled.
fn operation(id: &str, is_settled: bool) -> Commit {
    let summary = Summary {
        id: id.to_owned(),
        name: "checkCredit".to_owned(),
        closure_digest: "digest".to_owned(),
        state: "RUNNING".to_owned(),
        created_ms: 1,
        updated_ms: 1,
        due_ms: (!is_settled).then_some(1),
    };
    Commit { summary, expected: 0, invocation: id.to_owned(), entry: "{}".into(), snapshot: true }
}

#[test]
fn a_copy_continues_nats_operations_only_if_it_is_claimed() {
    for (decision, due) in [("claim_outbox", &["open"][..]), ("detach_outbox", &[])] {
        run(async |test_db| {
            let options = test_db.options(Login::Owner).options([("role", "countersign_executor")]);
            let original = PostgresStore::new(options.clone(), 1);
            for commit in [operation("open", false), operation("settled", true)] {
                assert_eq!(original.commit(&commit).await.unwrap(), Committed::Saved);
            }

            execute(test_db, RESTORE).await;
            let copy = PostgresStore::new(options, 1);
            for error in [
                copy.take_due("digest", 10, 0).await.unwrap_err(),
                copy.load("open", 0).await.unwrap_err(),
                copy.commit(&operation("new", false)).await.unwrap_err(),
            ] {
                assert!(error.to_string().contains("`countersign outbox claim`"), "{error}");
            }
            let everything = ListFilter { limit: 10, ..ListFilter::default() };
            assert_eq!(copy.list(&everything).await.unwrap().len(), 2);

            execute(test_db, &format!("SELECT {decision}()")).await;
            assert_eq!(copy.take_due("digest", 10, 0).await.unwrap(), due);
            assert_eq!(copy.load("settled", 0).await.unwrap().revision, 1);
        });
    }
}

#[test]
fn reading_a_nats_operation_records_no_address() {
    run(async |test_db| {
        enter_service(&process(test_db, FIRST)).await;
        process(test_db, SECOND).load("open", 0).await.unwrap();

        execute(test_db, RESTART).await;
        assert_eq!(enter_service(&process(test_db, SECOND)).await, "address");
    });
}

#[test]
fn a_copy_dispatches_no_command_of_a_declared_session() {
    run(async |test_db| {
        let options = test_db.options(Login::Owner).options([("role", "countersign_session")]);
        let (session, worker) = ("jobs".parse().unwrap(), ClaimToken::from_random([1; 16]));
        let dispatch = async || {
            let process = PostgresStore::new(options.clone(), 1);
            process.dispatch(&session, worker, Duration::from_secs(1)).await
        };
        dispatch().await.unwrap();

        execute(test_db, RESTORE).await;
        let error = dispatch().await.unwrap_err();
        assert!(error.to_string().contains("may be a copy"), "{error}");
    });
}
