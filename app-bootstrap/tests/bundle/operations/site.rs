//! The fixture of the `countersign operation` tests, which runs the binary on a copy of
//! `examples/plant`. There, a planner asks peers over NATS to approve a site, and the JetStream
//! stream `CREW` stores the requests and the answers.

use super::INPUT;
use crate::plant::Plant;
use crate::server::{Message, Nats, VERSIONS, until};
use crate::{CommandOutput, bundle, capture};
use serde_json::{Value, json};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

// Files of the example bundle, `examples/plant`, of which each test has a copy.
// An edit `[file, old, new]` replaces the first occurrence of `old` in the file.
const PLANNER: &str = "planner/asyncapi/asyncapi.yaml";
const STREAMS: &str = "shared/streams.json";

/// The version and the checksums of the newest tested NATS server.
const NEWEST_SERVER: (&str, &str) = VERSIONS[1];

const EXIT_SUCCESS: i32 = 0;

/// Makes the example's stream fit a single server.
const ONE_REPLICA: [[&str; 3]; 2] = [
    [PLANNER, "num_replicas: 3", "num_replicas: 1"],
    [STREAMS, "\"num_replicas\": 3", "\"num_replicas\": 1"],
];

/// A copy of the plant example with its profile and NATS server.
pub(super) struct Site {
    pub(super) nats: Nats,
    pub(super) plant: Plant,
}

/// A child process that is killed when dropped.
pub(crate) struct Serve(pub(crate) Child);

impl Drop for Serve {
    fn drop(&mut self) {
        // Both fail only if the process has already ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Site {
    /// Applies the edits, updates the bundle's hashes and lock file, and starts a single server.
    pub(super) fn new(edits: &[[&str; 3]]) -> Self {
        let plant = Plant::new();
        ONE_REPLICA.iter().chain(edits).for_each(|edit| plant.edit(edit));
        plant.sign();
        plant.lock().unwrap();
        let site = Self { nats: Nats::start(NEWEST_SERVER, 1), plant };
        site.configure("");
        site
    }

    /// Writes the profile, with more lines at the end of its `[nats]` table.
    pub(super) fn configure(&self, more: &str) {
        let text = format!(
            "environment = 'development'\n[nats]\nbundle = 'plant'\nservers = ['{}']\n\
             groups.day.peers = ['ada', 'bob', 'cyd']\n{more}",
            self.nats.url()
        );
        testkit::replace_file(self.plant.folder().with_file_name("countersign.toml"), text);
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_countersign"));
        command
            .args(arguments)
            .current_dir(self.plant.folder().parent().unwrap())
            .env_remove("COUNTERSIGN_PROFILE");
        command
    }

    /// Runs `countersign operation`, and checks its exit code.
    pub(super) fn operation(&self, code: i32, arguments: &[&str]) -> CommandOutput {
        let output = capture(self.command(&["operation"]).args(arguments));
        assert_eq!(output.code, Some(code), "{}{}", output.out, output.err);
        output
    }

    /// Like [`Self::operation`], with `--json`. Returns the printed document.
    pub(super) fn json(&self, code: i32, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.operation(code, &[arguments, &["--json"]].concat()).out).unwrap()
    }

    /// Starts an operation with [`INPUT`] under the idempotency `key`, without waiting for its
    /// result. Returns its id.
    pub(super) fn admit(&self, name: &str, key: &str) -> String {
        let started =
            self.json(EXIT_SUCCESS, &["start", name, "--key", key, "--input", INPUT, "--no-wait"]);
        started["id"].as_str().unwrap().to_owned()
    }

    pub(super) fn wait_for_decision(&self, id: &str) -> Value {
        until("the operation is decided", || {
            Some(self.json(EXIT_SUCCESS, &["show", id]))
                .filter(|operation| operation["state"] != "RUNNING")
        })
    }

    /// Runs `countersign status`, and checks its exit code.
    pub(super) fn status(&self, code: i32) -> String {
        let output = capture(&mut self.command(&["status"]));
        assert_eq!(output.code, Some(code), "{}{}", output.out, output.err);
        output.out
    }

    /// The stream's state, with its numbers of `messages` and `bytes`.
    pub(super) fn stored(&self) -> Value {
        self.nats.answer("STREAM.INFO.CREW", &json!({}))["state"].clone()
    }

    /// Starts a command whose standard error goes to [`Self::wait_for_log`].
    pub(super) fn spawn(&self, arguments: &[&str]) -> Serve {
        let log = std::fs::File::create(self.plant.folder().with_file_name("log")).unwrap();
        let mut command = self.command(arguments);
        command.env_remove("RUST_LOG").stdout(Stdio::null()).stderr(log);
        Serve(command.spawn().unwrap())
    }

    /// Waits until the last spawned command has logged the text, and returns its log.
    pub(super) fn wait_for_log(&self, text: &str) -> String {
        until(&format!("the log contains `{text}`"), || {
            let log = std::fs::read_to_string(self.plant.folder().with_file_name("log"));
            log.ok().filter(|log| log.contains(text) && log.ends_with('\n'))
        })
    }

    /// Creates the bundle's stream and consumers, with a worker's consumer only for the peer `ada`.
    pub(super) fn provision(&self) {
        let url = self.nats.url();
        let arguments = ["provision", "plant", "--apply", "--server", &url, "--value", "peer=ada"];
        let applied = bundle(&self.plant, &arguments);
        assert_eq!(applied.code, Some(0), "{}{}", applied.out, applied.err);
    }

    /// Subscribes over Core NATS and publishes the results of `respond`, until the server stops.
    /// It gets a message's payload and reply subject, and may return a subject and a payload.
    pub(super) fn respond(
        &self,
        filter: &str,
        respond: fn(Value, Option<String>) -> Option<(String, Value)>,
    ) {
        let mut connection =
            BufReader::new(TcpStream::connect(("127.0.0.1", self.nats.port())).unwrap());
        write!(connection.get_mut(), "CONNECT {{\"verbose\":false}}\r\nSUB {filter} 1\r\nPING\r\n")
            .unwrap();
        assert!(connection.by_ref().lines().any(|line| line.unwrap() == "PONG"));

        std::thread::spawn(move || {
            while let Some(message) = Message::read(&mut connection) {
                if let Some((subject, payload)) =
                    respond(serde_json::from_slice(&message.payload).unwrap(), message.reply)
                {
                    let payload = payload.to_string();
                    write!(
                        connection.get_mut(),
                        "PUB {subject} {}\r\n{payload}\r\n",
                        payload.len()
                    )
                    .unwrap();
                }
            }
        });
    }
}

/// The response, if its status is 200.
pub(super) fn get(port: u16, path: &str) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port)).ok()?, String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").ok()?;
    stream.read_to_string(&mut response).ok()?;
    response.starts_with("HTTP/1.1 200").then_some(response)
}
