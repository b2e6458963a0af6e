//! Kafka's command-line tools, and shared brokers with settings of their own.

use crate::shared::Shared;
use std::process::{Command, Stdio};

/// Runs one of Kafka's tools and returns its output.
pub fn tool(class: &str, arguments: &[&str]) -> String {
    let classpath = crate::environment("COUNTERSIGN_TEST_KAFKA_CLASSPATH");
    // The options file and the class data archive shorten the JVM's start.
    let output = Command::new("java")
        .arg(format!("@{}", crate::root().join("xtask/services/short-lived.jvm").display()))
        .arg(format!("-XX:SharedArchiveFile={}.jsa", classpath.trim_end_matches("/*")))
        .args(["-cp", &classpath, class])
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .expect("java");
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{class}: {stdout}{stderr}");

    stdout.into_owned()
}

/// Runs `kafka-configs.sh`, whose class moved in Kafka 4.4.
pub fn configs(arguments: &[&str]) -> String {
    let classpath = crate::environment("COUNTERSIGN_TEST_KAFKA_CLASSPATH");
    let class = if classpath.contains("kafka_4_4") {
        "org.apache.kafka.tools.ConfigCommand"
    } else {
        "kafka.admin.ConfigCommand"
    };
    tool(class, arguments)
}

/// Starts a broker in the subfolder `server` of a fixture that tests share, and returns without
/// waiting for it. It counts as ready once it listens on `port`. `scram_users` are credentials in
/// the form that `kafka-storage.sh --add-scram` takes.
pub fn start(shared: &Shared, server: &str, port: u16, properties: &str, scram_users: &[String]) {
    shared.write(&format!("{server}/server.properties"), properties);
    shared.write(&format!("{server}/scram-users"), &scram_users.join("\n"));
    shared.spawn(server, "kafka", port, &[]);
}
