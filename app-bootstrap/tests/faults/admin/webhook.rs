//! A webhook subscription of the administration test: its profile table, a receiver that actions
//! can make fail, and the exceptions that the final check allows when it compares the received
//! events with the committed ones.

use super::application::Ids;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use testkit::service::receiver::{Receiver, Request};

/// The file with the header that authenticates requests.
pub(super) const SECRET_FILE: &str = "headers";

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Behaviour {
    Accept,
    Fail,
    /// Answers every twelfth request with 429.
    Throttle,
    /// Rejects the events of one aggregate.
    Reject(String),
    /// Fails on the events of one aggregate, which are retried.
    FailOn(String),
}

pub(super) struct Webhook {
    pub(super) name: String,
    /// The event types that it subscribes to.
    pub(super) contracts: &'static [&'static str],
    pub(super) dead_letter_topic: Option<String>,
    pub(super) receiver: Arc<Receiver>,
    behaviour: Behaviour,
    /// Events that it need not receive: they were skipped, or gone before it subscribed.
    pub(super) excused: Ids,
    /// Events that it may receive after later ones of their aggregate.
    pub(super) late: Ids,
    /// Events that it may have received under a contract that was removed afterwards.
    pub(super) before_removal: Ids,
}

impl Webhook {
    pub(super) fn new(name: &str, contracts: &'static [&'static str]) -> Self {
        Self {
            name: name.to_owned(),
            contracts,
            dead_letter_topic: None,
            receiver: Receiver::start(Duration::ZERO),
            behaviour: Behaviour::Accept,
            excused: Ids::new(),
            late: Ids::new(),
            before_removal: Ids::new(),
        }
    }

    pub(super) fn behaviour(&self) -> &Behaviour {
        &self.behaviour
    }

    pub(super) fn behave(&mut self, behaviour: Behaviour) {
        self.behaviour = behaviour.clone();
        self.receiver.answer(move |aggregate, earlier_requests| match &behaviour {
            Behaviour::Fail => "503 Service Unavailable",
            Behaviour::Throttle if earlier_requests.is_multiple_of(12) => "429 Too Many Requests",
            Behaviour::Reject(poison) if poison == aggregate => "422 Unprocessable Content",
            Behaviour::FailOn(broken) if broken == aggregate => "500 Internal Server Error",
            _ => "200 OK",
        });
    }

    /// The ids of the accepted requests, in order and with duplicates.
    pub(super) fn received(&self) -> Vec<String> {
        let requests = self.receiver.requests();
        let accepted = requests.iter().filter(|request| request.accepted);
        accepted.map(event_id).collect()
    }

    pub(super) fn refusals(&self) -> usize {
        let requests = self.receiver.requests();
        requests.iter().filter(|request| !request.accepted).count()
    }

    /// Its table in a profile (the TOML configuration), with [`SECRET_FILE`] in `folder`. Requests
    /// go to `receiver`, which need not be its own. A failed one is retried eight times.
    pub(super) fn table(&self, folder: &Path, receiver: &Receiver) -> String {
        let dead_letters = self.dead_letter_topic.as_ref();
        format!(
            r#"
[subscriptions.{}]
destination = "shop-events"
contracts = {:?}
start = "earliest"
url = "http://{}/events"
secret = "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
headers = "secret://file{}"
retry-schedule = {:?}
{}
"#,
            self.name,
            self.contracts,
            receiver.address,
            folder.join(SECRET_FILE).display(),
            ["1s"; 8],
            dead_letters.map_or_else(String::new, |topic| format!("dead-letter-topic = {topic:?}")),
        )
    }
}

fn event_id(request: &Request) -> String {
    let mut headers = request.head.lines();
    let id = headers.find_map(|line| line.strip_prefix("webhook-id: "));
    id.unwrap().to_owned()
}
