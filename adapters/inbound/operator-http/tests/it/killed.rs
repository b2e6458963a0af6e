//! Crash recovery of sessions: a service process is killed at each store write, and a new process
//! takes over.
//!
//! The steps are before and after the command is stored (`admission`, `admitted`), after a worker
//! has leased it (`dispatched`), and before and after its outcome is saved (`printed`, `ended`). A
//! test command's side effect is to *print*, which must never happen twice: if the command was
//! leased and has no outcome, it ends as `uncertain`.

use crate::sessions::client::{Events, call, message, open, print, start_request};
use crate::sessions::printing::{LIMIT, Service, ServiceStorage, on_both_stores};
use inbound_operator_http::{SESSIONS, work};
use serde_json::{Value, json};
use std::future::pending;
use std::io::{BufRead as _, BufReader, Lines};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;
use tokio::time::timeout;

/// If set, `run_admission` runs as the service.
/// The value holds the database, the folder and the step to block at.
const CHILD_SETTINGS: &str = "COUNTERSIGN_TEST_SESSIONS_CHILD";
/// The step of a service that never blocks.
const NO_STEP: &str = "";
/// The lease after which a killed service's command is taken over.
const LEASE: Duration = Duration::from_secs(6);

struct ServiceProcess {
    process: Child,
    stdout: Lines<BufReader<ChildStdout>>,
    address: SocketAddr,
}

impl ServiceProcess {
    /// Runs this test binary again as a service that blocks at `step`, and waits until it listens.
    fn start(storage: &ServiceStorage, step: &str) -> Self {
        let settings = format!("{} {} {step}", storage.database, storage.folder.display());
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "killed::run_admission", "--nocapture"])
            .env(CHILD_SETTINGS, settings)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdout = BufReader::new(process.stdout.take().unwrap()).lines();
        let address = read_after(&mut stdout, "listening on ").parse().unwrap();
        Self { process, stdout, address }
    }
}

/// Sends SIGKILL.
impl Drop for ServiceProcess {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// Reads up to the next line that contains `marker`, and returns the text after it.
fn read_after(stdout: &mut Lines<BufReader<ChildStdout>>, marker: &str) -> String {
    let text = stdout.find_map(|line| {
        let line = line.unwrap();
        line.split_once(marker).map(|(_, after)| after.to_owned())
    });
    text.expect("the service is still running")
}

/// Runs the service in the child process, until the parent kills it.
async fn serve(settings: &str) {
    let [database, folder, step] = settings.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{settings}")
    };

    let storage = ServiceStorage { folder: folder.into(), database: database.to_owned() };
    let service = Service::start(&storage).await;
    // The gate blocks the store call of this step, and `reached(1)` waits for that call.
    service.gate.close(step);

    // When blocking during admission, start no worker: it would dispatch the command before the
    // kill.
    if !["admission", "admitted"].contains(&step) {
        let lease = if step == NO_STEP { LIMIT } else { LEASE };
        tokio::spawn(work(service.host.clone(), lease));
    }

    println!("listening on {}", service.address());
    service.gate.reached(1).await;
    println!("blocked at the step");
    drop(timeout(LIMIT, pending::<()>()).await);
}

/// The session's updates, up to and including this command's outcome.
async fn history(address: SocketAddr, command: &str) -> Vec<Value> {
    let mut events = Events::of(address, "printing", 0).await;
    let mut history = Vec::new();
    loop {
        let event = events.next().await.unwrap();
        let data = &event["data"];
        let ended = data["kind"] == "command.outcome" && data["command_id"] == command;
        history.push(event);
        if ended {
            return history;
        }
    }
}

#[tokio::test]
async fn run_admission() {
    if let Ok(settings) = std::env::var(CHILD_SETTINGS) {
        return serve(&settings).await;
    }

    on_both_stores(async |storage| {
        // The session's updates after the previous round.
        let mut before = Vec::new();
        for (step, expected_status, expected_prints) in [
            ("admission", "completed", 1),
            ("admitted", "completed", 1),
            ("dispatched", "uncertain", 0),
            ("printed", "uncertain", 1),
            ("ended", "completed", 1),
        ] {
            // Send a command whose id is the step's name, and kill the service at that step.
            let mut killed = ServiceProcess::start(storage, step);
            call(killed.address, "session.open", open("printing")).await;
            let command = message("command", "r1", &print(step, 1)).to_string();
            let unanswered =
                start_request(killed.address, "POST", SESSIONS, "accept: */*", &command).await;
            read_after(&mut killed.stdout, "blocked at the step");
            drop((killed, unanswered));

            // The client repeats the command at a new process, which accepts it only if the first
            // had not stored it.
            let next = ServiceProcess::start(storage, NO_STEP);
            let (_, receipt) = call(next.address, "command", print(step, 1)).await;
            let is_new = step == "admission";
            assert_eq!(receipt["disposition"], if is_new { "accepted" } else { "duplicate" });

            // The command has added two updates: its admission and its outcome.
            let now = history(next.address, step).await;
            assert_eq!(now[..before.len()], before, "earlier updates are unchanged");
            assert_eq!(now.len(), before.len() + 2, "{step}: admitted once, ended once");
            assert_eq!(receipt["admission_sequence"], now[before.len()]["data"]["sequence"]);

            let status = &now[before.len() + 1]["data"]["payload"]["status"];
            assert_eq!(
                (status, storage.printed(step)),
                (&json!(expected_status), expected_prints),
                "{step}"
            );
            before = now;
        }
    })
    .await;
}
