//! Lists a consumer group's members without joining it, to detect a copy of the database. Each
//! member's client id has the *rank* of its database: the time at which that first joined the
//! group.
//!
//! librdkafka's `DescribeConsumerGroups` frees its request twice if a broker lacks the API or the
//! connection drops (confluentinc/librdkafka#4605), which aborts the process. The probe therefore
//! uses the older `list_groups`.
//!
//! Invariant: a group counts as empty only if its coordinator has answered this principal.
//! `list_groups` alone omits a group that the principal may not describe.

use crate::inspector::Inspector;
use application_core::inbox::ports::RankedMember;
use library_consumer::source::SourceError;
use library_kafka::{Connection, WatchedConsumer as Client, creation_failure, unanswered};
use rdkafka::consumer::Consumer as _;
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::topic_partition_list::TopicPartitionList;
use rdkafka::types::RDKafkaErrorCode as Code;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// A member's Kafka client id is this prefix and its rank.
const CLIENT_ID_PREFIX: &str = "countersign.";
/// A denied group shows as a timeout and a queued error, so the first request waits only this long.
const FIRST_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a group may be unlistable, while the brokers answer, before it is used without the
/// check.
const UNLISTABLE_GRACE: Duration = Duration::from_mins(1);

/// A client for one group, on a thread of its own. The thread ends when this is dropped.
pub(super) struct Probe(mpsc::Sender<Reply>);

/// A group as the brokers describe it.
pub(super) struct View {
    pub(super) cluster: String,
    pub(super) members: Members,
}

pub(super) enum Members {
    Listed(Vec<RankedMember>),
    /// The listing failed for this reason, and should be retried.
    Failed(String),
    /// It has failed for longer than [`UNLISTABLE_GRACE`].
    Unlistable(String),
}

/// Why a group could not be inspected.
pub(super) enum ProbeError {
    /// The brokers rejected the login, or the principal lacks Describe on the group.
    Denied(String),
    Unavailable(String),
}

type Reply = oneshot::Sender<Result<View, ProbeError>>;

/// The state of a probe's thread, which makes the blocking requests.
struct ProbeThread {
    connection: Connection,
    topic: String,
    group: String,
    /// Since when the listing has failed although the brokers answer.
    failing_since: Option<Instant>,
}

/// The Kafka client id of a member with this rank.
pub(super) fn client_id(rank: i64) -> String {
    format!("{CLIENT_ID_PREFIX}{rank}")
}

fn rank_in(client_id: &str) -> Option<i64> {
    client_id.strip_prefix(CLIENT_ID_PREFIX)?.parse().ok()
}

impl Members {
    pub(super) fn listed(&self) -> Option<&[RankedMember]> {
        match self {
            Self::Listed(members) => Some(members),
            Self::Failed(_) | Self::Unlistable(_) => None,
        }
    }
}

impl Probe {
    /// `topic` only limits the metadata that is fetched. It need not exist.
    pub(super) fn new(connection: Connection, topic: &str, group: &str) -> Self {
        let (sender, requests) = mpsc::channel();
        let probe_thread = ProbeThread {
            connection,
            topic: topic.to_owned(),
            group: group.to_owned(),
            failing_since: None,
        };

        // If no thread can be started, every request fails and says so.
        let thread = std::thread::Builder::new().name("kafka-group-probe".to_owned());
        let _ = thread.spawn(move || probe_thread.serve(&requests));
        Self(sender)
    }

    /// Starts the request at once, so that several probes work in parallel.
    pub(super) fn view(&self) -> impl Future<Output = Result<View, ProbeError>> + use<> {
        let (reply, replied) = oneshot::channel();
        // A failed send drops `reply`, which is reported below.
        let _ = self.0.send(reply);
        async {
            let reason = "the thread that inspects the consumer group has stopped";
            replied.await.unwrap_or_else(|_| Err(ProbeError::Unavailable(reason.to_owned())))
        }
    }
}

impl ProbeThread {
    /// Answers requests until the [`Probe`] is dropped.
    fn serve(mut self, requests: &mpsc::Receiver<Reply>) {
        let mut reusable_client = None;
        for reply in requests {
            let client = match reusable_client.take().map_or_else(|| self.connect(), Ok) {
                Ok(client) => client,
                Err(error) => {
                    let _ = reply.send(Err(ProbeError::Denied(creation_failure(&error).reason)));
                    continue;
                }
            };
            let view = self.view(&client);
            let is_listed = matches!(&view, Ok(view) if view.members.listed().is_some());
            let _ = reply.send(view);

            // A client reports a denial only once, and may remember a broker that is gone.
            reusable_client = is_listed.then_some(client);
        }
    }

    fn connect(&self) -> KafkaResult<Client> {
        let mut config = library_kafka::client_config(&self.connection);
        config
            .set("group.id", &self.group)
            .set("enable.auto.commit", "false")
            .set("isolation.level", "read_uncommitted");
        Client::new(&self.connection, &config)
    }

    /// Reaches the brokers, lists the group's members, and checks which cluster has answered.
    fn view(&mut self, client: &Client) -> Result<View, ProbeError> {
        let start = Instant::now();
        let timeout = self.connection.timeout;
        if let Err(error) = client.fetch_metadata(Some(&self.topic), timeout) {
            self.failing_since = None;
            // The client's context learns of a rejected login only from its queued events.
            client.serve_events();
            let rejection = (self.connection.security.token_failure())
                .or_else(|| client.context().rejection(start));
            return Err(match rejection {
                Some(failure) => ProbeError::Denied(failure.to_string()),
                None => {
                    let failure = unanswered(error.rdkafka_error_code());
                    ProbeError::Unavailable(
                        client.context().diagnose(&error).unwrap_or(failure).reason,
                    )
                }
            });
        }

        let listed =
            self.reach_coordinator(client).and_then(|()| list(client, &self.group, timeout));

        let group = &self.group;
        let members = match listed {
            Ok(members) => {
                self.failing_since = None;
                Members::Listed(members)
            }
            Err(error) if is_denial(&error) => {
                return Err(ProbeError::Denied(format!(
                    "Group authorization failed for consumer group {group}; grant the principal Read on it, or Describe \
                     if it only inspects the group"
                )));
            }
            Err(error) => {
                let reason = format!("cannot list the members of consumer group {group}: {error}");
                if self.failing_since.get_or_insert(start).elapsed() > UNLISTABLE_GRACE {
                    Members::Unlistable(reason)
                } else {
                    Members::Failed(reason)
                }
            }
        };

        let cluster = client
            .verify(&self.topic, &[])
            .map_err(|failure| ProbeError::Unavailable(failure.reason))?;
        Ok(View { cluster: cluster.unwrap_or_default(), members })
    }

    /// Fetches one committed offset, which needs Describe on the group and a coordinator that has
    /// loaded it.
    fn reach_coordinator(&self, client: &Client) -> KafkaResult<()> {
        let fetch = |timeout| {
            let mut partitions = TopicPartitionList::new();
            partitions.add_partition(&self.topic, 0);
            let fetched = client.committed_offsets(partitions, timeout);
            let denial = client.serve_events().into_iter().find(is_denial);
            fetched.map(drop).map_err(|error| denial.unwrap_or(error))
        };

        match fetch(FIRST_TIMEOUT) {
            Err(error) if !is_denial(&error) => fetch(self.connection.timeout),
            result => result,
        }
    }
}

/// The cluster id and the visible members of a group that this process has joined. It needs no
/// client of the group's own, because the caller concludes nothing from an empty list.
pub(super) async fn members(
    inspector: &Inspector,
    group: &str,
) -> Result<(String, Vec<RankedMember>), SourceError> {
    let group = group.to_owned();
    let ask = inspector.ask(move |client, topic, timeout| {
        client.fetch_metadata(Some(topic), timeout).map_err(SourceError::unavailable)?;
        let members = list(client, &group, timeout).unwrap_or_default();
        let cluster = client
            .verify(topic, &[])
            .map_err(|failure| SourceError::unavailable(failure.reason))?;
        Ok((cluster.unwrap_or_default(), members))
    });
    ask.await
}

/// The group's members that have a rank in their client id.
fn list(client: &Client, group: &str, timeout: Duration) -> KafkaResult<Vec<RankedMember>> {
    let list = client.fetch_group_list(Some(group), timeout)?;
    let mut ranked = Vec::new();
    for group in list.groups() {
        // The wrapper hides a group's error code, but a group with an error has no state.
        if group.state().is_empty() {
            return Err(KafkaError::GroupListFetch(Code::CoordinatorNotAvailable));
        }
        ranked.extend(group.members().iter().filter_map(|member| {
            Some(RankedMember {
                rank: rank_in(member.client_id())?,
                host: member.client_host().to_owned(),
            })
        }));
    }
    Ok(ranked)
}

fn is_denial(error: &KafkaError) -> bool {
    error.rdkafka_error_code() == Some(Code::GroupAuthorizationFailed)
}
