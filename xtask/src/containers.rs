//! PostgreSQL and Kafka from a Docker engine of this machine, through testcontainers.
//!
//! Invariant: ports are published on 127.0.0.1 only, and a container is removed on drop.

use anyhow::{Context, Result};
use testcontainers::core::{CmdWaitFor, ExecCommand, IntoContainerPort as _};
use testcontainers::runners::SyncRunner as _;
use testcontainers::{Container, ContainerRequest, GenericImage, ImageExt as _};

use crate::services::TOPIC;

/// The settings are those of `services/postgres.sh`.
const POSTGRES_COMMAND: &str = "postgres -c wal_level=logical -c max_connections=300 -c max_replication_slots=40 \
    -c max_wal_senders=40 -c statement_timeout=5min";
/// How long a started container may take to answer.
const START_SECONDS: &str = "180";

type Running = Container<GenericImage>;

/// Starts PostgreSQL, and returns the container and its URL.
pub(crate) fn postgres(port: u16) -> Result<(Running, String)> {
    let image = GenericImage::new("postgres", "16")
        .with_env_var("POSTGRES_PASSWORD", "postgres")
        .with_cmd(POSTGRES_COMMAND.split(' '));
    let container = start(image, port, 5432)?;
    // The image first runs a server without TCP to initialize.
    retry_until_success(&container, "pg_isready -h 127.0.0.1")?;
    let url = format!("postgres://postgres:postgres@127.0.0.1:{port}/postgres");
    Ok((container, url))
}

/// Starts Kafka with the local profile's topic, and returns the container and its `host:port`.
pub(crate) fn kafka(port: u16) -> Result<(Running, String)> {
    let bootstrap = format!("127.0.0.1:{port}");
    let mut image = GenericImage::new("apache/kafka", "4.3.1")
        // The broker also connects to itself, and cannot reach the published port from inside the
        // container.
        .with_env_var(
            "KAFKA_ADVERTISED_LISTENERS",
            format!("PLAINTEXT://{bootstrap},INTERNAL://127.0.0.1:9094"),
        );

    for (name, value) in [
        ("NODE_ID", "1"),
        ("PROCESS_ROLES", "broker,controller"),
        ("LISTENERS", "PLAINTEXT://:9092,INTERNAL://127.0.0.1:9094,CONTROLLER://127.0.0.1:9093"),
        ("CONTROLLER_LISTENER_NAMES", "CONTROLLER"),
        ("INTER_BROKER_LISTENER_NAME", "INTERNAL"),
        (
            "LISTENER_SECURITY_PROTOCOL_MAP",
            "PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("CONTROLLER_QUORUM_VOTERS", "1@127.0.0.1:9093"),
        ("AUTO_CREATE_TOPICS_ENABLE", "false"),
        ("OFFSETS_TOPIC_REPLICATION_FACTOR", "1"),
        ("TRANSACTION_STATE_LOG_REPLICATION_FACTOR", "1"),
        ("TRANSACTION_STATE_LOG_MIN_ISR", "1"),
        ("GROUP_INITIAL_REBALANCE_DELAY_MS", "0"),
    ] {
        image = image.with_env_var(format!("KAFKA_{name}"), value);
    }

    let container = start(image, port, 9092)?;
    retry_until_success(
        &container,
        &format!(
            "/opt/kafka/bin/kafka-topics.sh --bootstrap-server 127.0.0.1:9094 --create \
             --if-not-exists --partitions 3 --config retention.ms=-1 --topic {TOPIC}"
        ),
    )?;
    Ok((container, bootstrap))
}

fn start(image: ContainerRequest<GenericImage>, port: u16, container_port: u16) -> Result<Running> {
    let image =
        image.with_mapped_port(port, container_port.tcp()).with_host_config_modifier(|config| {
            let published = config.port_bindings.iter_mut().flat_map(|map| map.values_mut());
            for binding in published.flatten().flatten() {
                binding.host_ip = Some("127.0.0.1".to_owned());
            }
        });
    image.start().context("start a container")
}

/// Runs a command in a container until it succeeds, for at most [`START_SECONDS`].
fn retry_until_success(container: &Running, command: &str) -> Result<()> {
    let script = format!("until {command}; do sleep 0.2; done");
    let wait = ExecCommand::new(["timeout", START_SECONDS, "sh", "-c", &script]);
    container
        .exec(wait.with_cmd_ready_condition(CmdWaitFor::exit_code(0)))
        .with_context(|| format!("wait {START_SECONDS} s for `{command}` to succeed"))?;
    Ok(())
}
