//! A service in a process of its own that is killed at each of its writes, and another that goes on with what is left.

use crate::sessions::client::{Events, ask, begin, message, open, print};
use crate::sessions::printing::{LIMIT, Service, ServiceStorage, on_both};
use inbound_operator_http::{SESSIONS, work};
use serde_json::{Value, json};
use std::future::pending;
use std::io::{BufRead as _, BufReader, Lines};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;
use tokio::time::timeout;

/// Makes of the test below the service that it kills: the place, and the step where it stands still.
const APART: &str = "COUNTERSIGN_TEST_SESSIONS_APART";
/// After so long, what a killed service was at is taken over.
const LEASE: Duration = Duration::from_secs(6);

struct Apart {
    process: Child,
    said: Lines<BufReader<ChildStdout>>,
    address: SocketAddr,
}

impl Apart {
    fn start(storage: &ServiceStorage, step: &str) -> Self {
        let apart = format!("{} {} {step}", storage.database, storage.folder.display());
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "killed::run_admission", "--nocapture"])
            .env(APART, apart)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut said = BufReader::new(process.stdout.take().unwrap()).lines();
        let address = hear(&mut said, "it listens at ").parse().unwrap();
        Self {
            process,
            said,
            address,
        }
    }
}

/// SIGKILL.
impl Drop for Apart {
    fn drop(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

/// The rest of the next line that has this.
fn hear(said: &mut Lines<BufReader<ChildStdout>>, what: &str) -> String {
    let mut rests = said.map(|line| Some(line.unwrap().split_once(what)?.1.to_owned()));
    rests.find_map(|rest| rest).expect("it runs")
}

async fn serve(apart: &str) {
    let [database, folder, step] = apart.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{apart}")
    };
    let storage = ServiceStorage {
        folder: folder.into(),
        database: database.to_owned(),
    };
    let service = Service::start(&storage).await;
    service.gate.close(step);
    // Where it stands still before anything is dispatched, nobody else may do that.
    if !["admission", "admitted"].contains(&step) {
        let lease = if step.is_empty() { LIMIT } else { LEASE };
        tokio::spawn(work(service.host.clone(), lease));
    }
    println!("it listens at {}", service.address());
    service.gate.reached(1).await;
    println!("it stands still");
    drop(timeout(LIMIT, pending::<()>()).await);
}

/// Everything in the session up to this command's outcome.
async fn history(at: SocketAddr, command: &str) -> Vec<Value> {
    let mut events = Events::of(at, "printing", 0).await;
    let mut history = Vec::new();
    loop {
        let event = events.next().await.unwrap();
        let of = (&event["data"]["kind"], &event["data"]["command_id"]);
        let ended = of == (&json!("command.outcome"), &json!(command));
        history.push(event);
        if ended {
            return history;
        }
    }
}

#[tokio::test]
async fn run_admission() {
    if let Ok(apart) = std::env::var(APART) {
        return serve(&apart).await;
    }
    on_both(async |storage| {
        let mut before = Vec::new();
        for (step, ended, printed) in [
            ("admission", "completed", 1),
            ("admitted", "completed", 1),
            ("dispatched", "uncertain", 0),
            ("printed", "uncertain", 1),
            ("ended", "completed", 1),
        ] {
            let mut killed = Apart::start(storage, step);
            ask(killed.address, "session.open", open("printing")).await;
            let command = message("command", "r1", &print(step, 1)).to_string();
            let lost = begin(killed.address, "POST", SESSIONS, "accept: */*", &command).await;
            hear(&mut killed.said, "it stands still");
            drop((killed, lost));

            let next = Apart::start(storage, "");
            let (_, receipt) = ask(next.address, "command", print(step, 1)).await;
            let new = step == "admission";
            assert_eq!(
                receipt["disposition"],
                if new { "accepted" } else { "duplicate" }
            );
            let now = history(next.address, step).await;
            assert_eq!(
                now[..before.len()],
                before,
                "what was saved stays as it was"
            );
            assert_eq!(
                now.len(),
                before.len() + 2,
                "{step}: admitted once, ended once"
            );
            assert_eq!(
                receipt["admission_sequence"],
                now[before.len()]["data"]["sequence"]
            );
            let status = &now[before.len() + 1]["data"]["payload"]["status"];
            assert_eq!(
                (status, storage.printed(step)),
                (&json!(ended), printed),
                "{step}"
            );
            before = now;
        }
    })
    .await;
}
