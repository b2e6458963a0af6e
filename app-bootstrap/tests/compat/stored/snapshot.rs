//! Saves an app as a release's fixture, and restores it for an upgrade test: project files,
//! database, topics and committed offsets.
//!
//! Invariant: a restored app differs from the saved one only in its age, its addresses, and the
//! names and IDs that the servers gave it.

use crate::app::{LIMIT, PARTITIONS, TestApp, eventually};
use crate::postgres::{column, load, migrate_whole, produce};
use crate::release::{copy_directory, read, run};
use application_core::history::ports::topic_reader::{ReadFrom, TopicReader as _, TopicRecord};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use domain_core::topic::TopicIdentity;
use outbound_messaging_kafka::{Connection, KafkaTopicReader};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use rdkafka::{ClientConfig, Offset, TopicPartitionList};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;

/// The brokers' address in a saved profile, which a restore replaces.
const BROKERS: &str = "localhost:9092";
/// The suffix of the app's first topic. Each further topic has that name followed by its own
/// suffix.
const MAIN_TOPIC: &str = "";
/// A release's only whole dump. Each scenario stores its differences from it in `dump.patch`.
const BASE_DUMP: &str = "postgres/dump.sql";

/// The content of `kafka.json`.
#[derive(Serialize, Deserialize)]
struct Kafka {
    /// The name of the database and of the first topic, and the start of all other names.
    #[serde(rename = "scene")]
    app_name: String,
    cluster_id: String,
    topics: Vec<Topic>,
    commits: Vec<Commit>,
}

#[derive(Serialize, Deserialize)]
struct Topic {
    /// The topic's name after the application's name.
    suffix: String,
    id: String,
    records: Vec<Value>,
}

/// A committed offset in the first topic.
#[derive(Serialize, Deserialize)]
pub(super) struct Commit {
    group: String,
    partition: i32,
    offset: i64,
    pub(super) metadata: String,
}

impl Commit {
    async fn send(&self, app: &TestApp) {
        let mut offsets = TopicPartitionList::new();
        let mut entry = offsets.add_partition(&app.topic, self.partition);
        entry.set_offset(Offset::Offset(self.offset)).unwrap();
        entry.set_metadata(&self.metadata);

        let group_client = group_client(app, &self.group);
        eventually("the group's coordinator accepts the offset", async || {
            group_client.commit(&offsets, CommitMode::Sync).ok()
        })
        .await;
    }
}

/// Saves the app's topic and those with these suffixes. Each has [`PARTITIONS`] partitions.
pub(super) async fn save(app: &TestApp, suffixes: &[&str], output: &Path) {
    // The contract files, and the plans of `countersign adopt`.
    for directory in ["messaging", "adoptions"] {
        if app.path().join(directory).exists() {
            copy_directory(&app.path().join(directory), &output.join(directory));
        }
    }

    let profile = read(app.path().join("countersign.toml")).replace(&app.brokers, BROKERS);
    fs::write(output.join("countersign.toml"), profile).unwrap();
    fs::write(output.join("dump.sql"), crate::record::dump(app)).unwrap();

    let mut topics = Vec::new();
    for suffix in [MAIN_TOPIC].iter().chain(suffixes) {
        topics.push(Topic {
            suffix: (*suffix).to_owned(),
            id: identity(app, suffix).await.topic_id.unwrap(),
            records: records(app, suffix).await.iter().map(document).collect(),
        });
    }

    let kafka = Kafka {
        app_name: app.topic.clone(),
        cluster_id: identity(app, MAIN_TOPIC).await.cluster_id.unwrap(),
        topics,
        commits: commits(app).await,
    };
    let kafka = serde_json::to_string_pretty(&kafka).unwrap();
    fs::write(output.join("kafka.json"), kafka + "\n").unwrap();
}

/// A record as [`produce`] reads it. Bytes that are not text are written as `{"base64": …}`.
fn document(record: &TopicRecord) -> Value {
    let field = |bytes: &Option<Vec<u8>>| match bytes.as_deref() {
        None => Value::Null,
        Some(bytes) => match str::from_utf8(bytes) {
            Ok(text) if !text.contains('\0') => json!(text),
            _ => json!({ "base64": STANDARD.encode(bytes) }),
        },
    };

    let headers = record.headers.iter();
    let headers: Value = headers.map(|(name, value)| json!([name, field(value)])).collect();
    json!({
        "partition": record.partition, "key": field(&record.key), "headers": headers, "value": field(&record.value),
    })
}

/// Reduces the dump that [`save`] wrote to its differences from the release's.
pub(super) fn replace_dump_with_patch(output: &Path, release: &Path) {
    let (base, dump) = (release.join(BASE_DUMP), output.join("dump.sql"));
    assert!(base.exists(), "run `record::` before `stored::`");
    let diff = Command::new("diff").args([&base, &dump]).output().unwrap();
    fs::write(output.join("dump.patch"), diff.stdout).unwrap();
    assert!(rebuild_dump(output, release) == read(&dump), "the patch does not rebuild the dump");
    fs::remove_file(dump).unwrap();
}

fn rebuild_dump(fixture: &Path, release: &Path) -> String {
    run(Command::new("patch")
        .args(["--silent", "--normal", "--output=-"])
        .args([release.join(BASE_DUMP), fixture.join("dump.patch")]))
}

/// Restores a fixture and migrates its database.
pub(super) async fn restore(fixture: &Path) -> TestApp {
    let app = TestApp::new().await;
    fs::remove_dir_all(app.path().join("messaging")).unwrap();
    copy_directory(fixture, app.path());
    let dump = rebuild_dump(fixture, fixture.parent().unwrap());
    fs::write(app.path().join("dump.sql"), dump).unwrap();

    let kafka: Kafka = serde_json::from_str(&read(fixture.join("kafka.json"))).unwrap();
    // Pairs of a name or an id in the fixture, and its replacement in this run.
    let mut names = vec![
        (kafka.app_name, app.topic.clone()),
        (kafka.cluster_id, identity(&app, MAIN_TOPIC).await.cluster_id.unwrap()),
    ];
    for topic in kafka.topics {
        let name = format!("{}{}", app.topic, topic.suffix);
        app.create_topic(&name, PARTITIONS).await;
        produce(&app, &name, &topic.records).await;
        names.push((topic.id, identity(&app, &topic.suffix).await.topic_id.unwrap()));
    }

    // Put this run's names and ids into the files, and into the committed offsets.
    let rename = |text: String| names.iter().fold(text, |text, (old, new)| text.replace(old, new));
    let plans = fs::read_dir(app.path().join("adoptions")).into_iter().flatten();
    let files = ["countersign.toml", "dump.sql"].map(|name| app.path().join(name));
    for file in plans.map(|plan| plan.unwrap().path()).chain(files) {
        fs::write(&file, rename(read(&file))).unwrap();
    }
    app.edit(BROKERS, &app.brokers.replace(',', "\", \""));

    for commit in kafka.commits {
        let group = rename(commit.group);
        let metadata = rename(commit.metadata);
        Commit { group, metadata, ..commit }.send(&app).await;
    }

    // Load the dump, and migrate it. That also asserts that no row is lost or changed.
    load(&app).await;
    migrate_whole(&app).await;
    app
}

/// Moves every commit back to 0 and keeps its metadata, as if the later commits were lost.
pub(super) async fn lose_commits(app: &TestApp) {
    for commit in commits(app).await {
        Commit { offset: 0, ..commit }.send(app).await;
    }
}

/// The committed offsets of every consumer that the database knows.
pub(super) async fn commits(app: &TestApp) -> Vec<Commit> {
    let mut commits = Vec::new();
    for group in column(app, "SELECT group_id FROM countersign.inbox_subscription ORDER BY 1").await
    {
        let group_client = group_client(app, &group);
        let committed = eventually("the group's coordinator answers", async || {
            let mut partitions = TopicPartitionList::new();
            partitions.add_partition_range(&app.topic, 0, PARTITIONS - 1);
            group_client.committed_offsets(partitions, LIMIT).ok()
        });

        for entry in committed.await.elements() {
            if let Offset::Offset(offset) = entry.offset() {
                commits.push(Commit {
                    group: group.clone(),
                    partition: entry.partition(),
                    offset,
                    metadata: entry.metadata().to_owned(),
                });
            }
        }
    }
    commits
}

/// The number of records that all consumers together have committed.
pub(super) async fn committed(app: &TestApp) -> i64 {
    commits(app).await.iter().map(|commit| commit.offset).sum()
}

/// The records that a topic has now, in the order of partition and offset.
pub(super) async fn records(app: &TestApp, suffix: &str) -> Vec<TopicRecord> {
    let brokers: Vec<_> = app.brokers.split(',').collect();
    let reader = KafkaTopicReader::new(Connection::plaintext(&brokers));
    let topic = format!("{}{suffix}", app.topic);
    let mut cursor = reader.read(&topic, ReadFrom::Beginning).await.unwrap();
    let mut records = Vec::new();
    while let Some(batch) = cursor.next_batch().await.unwrap() {
        records.extend(batch);
    }
    records.sort_by_key(|record| (record.partition, record.offset));
    records
}

/// The cluster's id and the topic's, for the app's topic with this suffix.
pub(super) async fn identity(app: &TestApp, suffix: &str) -> TopicIdentity {
    let (admin, topic) = (app.admin(), format!("{}{suffix}", app.topic));
    eventually("the broker describes the topic", async || {
        Some(library_kafka::identify(admin.inner(), &topic, LIMIT).ok()?.0)
    })
    .await
}

fn group_client(app: &TestApp, group: &str) -> BaseConsumer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", &app.brokers).set("group.id", group);
    config.create().unwrap()
}
