//! The PostgreSQL and the Kafka that tests run on, and `cargo xtask services`.
//!
//! A run uses the servers named in the environment, or else those of `services up`, or else starts
//! its own: local processes, or containers if `COUNTERSIGN_TEST_SERVICES` selects them. The servers
//! of `services up` belong to a background process, which holds a lock while it lives and exits
//! when the file `env` is deleted.
//!
//! Invariant: a run stops the servers that it started, and no others.

use std::any::Any;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::server::{Server, pause};
use crate::variables::of_running_services;
use crate::{ports, root, setup, state};

const POSTGRES_URL: &str = "COUNTERSIGN_TEST_POSTGRES_URL";
const KAFKA_BOOTSTRAP: &str = "COUNTERSIGN_TEST_KAFKA_BOOTSTRAP";
const POSTGRES_VERSION: &str = "COUNTERSIGN_TEST_POSTGRES_VERSION";
const KAFKA_VERSION: &str = "COUNTERSIGN_TEST_KAFKA_VERSION";
/// Kafka's own tools, as a Java class path.
const KAFKA_CLASSPATH: &str = "COUNTERSIGN_TEST_KAFKA_CLASSPATH";

/// Selects `processes`, the default, or `containers`.
const SERVICES: &str = "COUNTERSIGN_TEST_SERVICES";
/// Makes the scripts start servers with their production settings.
pub(crate) const BENCHMARK: (&str, &str) = ("COUNTERSIGN_BENCHMARK", "1");

/// The topic of the local profile.
pub(crate) const TOPIC: &str = "shop.events";

/// Services that live at least as long as this value.
pub(crate) struct Services {
    variables: Vec<(String, String)>,
    servers: Vec<Server>,
    /// Dropping a container removes it.
    _containers: Option<Box<dyn Any + Sync>>,
}

impl Services {
    /// Finds services or starts some.
    pub(crate) fn find() -> Result<Self> {
        match (std::env::var(POSTGRES_URL), std::env::var(KAFKA_BOOTSTRAP)) {
            (Ok(postgres), Ok(kafka)) => {
                println!("services: those that the environment names");
                return Ok(Self::at(variables(&postgres, &kafka, &[])?, Vec::new()));
            }
            (Err(_), Err(_)) => {}
            _ => bail!("set both {POSTGRES_URL} and {KAFKA_BOOTSTRAP}, or none"),
        }

        if !version_is_requested()
            && !wants_containers()?
            && let Some(variables) = of_running_services(root())
        {
            println!("services: those that are up");
            return Ok(Self::at(variables, Vec::new()));
        }
        Self::start()
    }

    /// The services that the environment names, or new ones.
    /// Those of `services up` are not used, because they have settings for tests.
    pub(crate) fn for_benchmark() -> Result<Self> {
        if std::env::var_os(POSTGRES_URL).is_none() && !wants_containers()? {
            return Self::processes(&[BENCHMARK]);
        }
        let mut services = Self::find()?;
        let (name, value) = BENCHMARK;
        services.variables.push((name.into(), value.into()));
        Ok(services)
    }

    /// Downloads the servers that tests start, so that no test waits for a download.
    pub(crate) fn download() -> Result<()> {
        fetch("kafka_home; fetch debezium; fetch registry; postgres_home", &[]).map(drop)
    }

    fn start() -> Result<Self> {
        if wants_containers()? { Self::containers() } else { Self::processes(&[]) }
    }

    #[cfg(feature = "containers")]
    fn containers() -> Result<Self> {
        println!("services: containers of the Docker engine");
        let [postgres_port, kafka_port] = ports::reserve();
        let (postgres, postgres_url) = crate::containers::postgres(postgres_port)?;
        let (kafka, kafka_bootstrap) = crate::containers::kafka(kafka_port)?;
        Ok(Self {
            variables: variables(&postgres_url, &kafka_bootstrap, &[])?,
            servers: Vec::new(),
            _containers: Some(Box::new((postgres, kafka))),
        })
    }

    /// Replaces this process with a build of xtask that supports containers.
    #[cfg(not(feature = "containers"))]
    fn containers() -> Result<Self> {
        let error = crate::cargo()
            .args("run --quiet --package xtask --features containers --".split(' '))
            .args(std::env::args_os().skip(1))
            .exec();
        Err(error).context("start xtask with its `containers` feature")
    }

    /// Starts local servers of these versions.
    /// Tests that start their own servers get the same versions.
    pub(crate) fn with_versions(postgres: &str, kafka: &str) -> Result<Self> {
        Self::processes(&[(POSTGRES_VERSION, postgres), (KAFKA_VERSION, kafka)])
    }

    /// Starts local servers. `overrides` are environment variables for their scripts and for the
    /// tests, such as a version or [`BENCHMARK`].
    fn processes(overrides: &[(&str, &str)]) -> Result<Self> {
        println!("services: processes of this machine");
        // Kafka needs two ports.
        let [postgres_port, kafka_port, _] = ports::reserve();

        // Autovacuum visits every database once per nap, and a run creates hundreds of them.
        let settings: &[&str] =
            if overrides.contains(&BENCHMARK) { &[] } else { &["-c", "autovacuum_naptime=1h"] };
        let mut postgres = Server::spawn("postgres", postgres_port, settings, overrides)?;
        let mut kafka = Server::spawn("kafka", kafka_port, &[TOPIC], overrides)?;
        postgres.wait()?;
        kafka.wait()?;
        let variables = variables(postgres.url(), kafka.url(), overrides)?;
        Ok(Self::at(variables, vec![postgres, kafka]))
    }

    fn at(variables: Vec<(String, String)>, servers: Vec<Server>) -> Self {
        Self { variables, servers, _containers: None }
    }

    /// The environment variables that give tests the servers' addresses.
    pub(crate) fn variables(&self) -> &[(String, String)] {
        &self.variables
    }

    /// The database's URL.
    pub(crate) fn postgres(&self) -> Result<&str> {
        self.variable(POSTGRES_URL)
    }

    /// The version of Kafka's own tools, which is that of a broker that was started here.
    pub(crate) fn kafka_version(&self) -> Result<String> {
        let folder = self.variable(KAFKA_CLASSPATH)?.trim_end_matches('*');
        let jars = std::fs::read_dir(folder).context("list Kafka's tools")?;
        let names = jars.filter_map(|jar| jar.ok()?.file_name().into_string().ok());
        let version = |name: String| {
            let version = name.strip_prefix("kafka-clients-")?.strip_suffix(".jar")?;
            Some(version.to_owned())
        };
        names.filter_map(version).next().context("Kafka's tools have no version")
    }

    /// `host:port` of the broker.
    pub(crate) fn kafka(&self) -> Result<&str> {
        self.variable(KAFKA_BOOTSTRAP)
    }

    fn variable(&self, name: &str) -> Result<&str> {
        let found = self.variables.iter().find(|(other, _)| other == name);
        found.map(|(_, value)| value.as_str()).context("no services")
    }
}

/// Running services and containers may have another version than the requested one, so they are not
/// used then.
fn version_is_requested() -> bool {
    [POSTGRES_VERSION, KAFKA_VERSION].iter().any(|name| std::env::var_os(name).is_some())
}

/// The environment variables with which tests find these servers and Kafka's tools.
fn variables(
    postgres: &str,
    kafka: &str,
    overrides: &[(&str, &str)],
) -> Result<Vec<(String, String)>> {
    let jars = fetch("kafka_home", overrides)?;
    let classpath = format!("{}/*", jars.trim());
    let endpoints =
        [(POSTGRES_URL, postgres), (KAFKA_BOOTSTRAP, kafka), (KAFKA_CLASSPATH, &classpath)];
    let all = endpoints.iter().chain(overrides);
    Ok(all.map(|&(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// Runs functions of `xtask/services/fetch.sh` and returns their output.
fn fetch(functions: &str, variables: &[(&str, &str)]) -> Result<String> {
    let output = Command::new("bash")
        .args(["-euc", &format!("source \"$0\"; {functions}")])
        .envs(variables.iter().copied())
        .arg(root().join("xtask/services/fetch.sh"))
        .stderr(Stdio::inherit())
        .output()
        .context("start bash")?;
    if !output.status.success() {
        bail!("a server was not downloaded; see the error above");
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn wants_containers() -> Result<bool> {
    match std::env::var(SERVICES).as_deref() {
        Err(_) | Ok("processes") => Ok(false),
        Ok("containers") if version_is_requested() => {
            bail!("containers have fixed versions; unset {SERVICES}, or the version variables")
        }
        Ok("containers") => Ok(true),
        Ok(other) => bail!("{SERVICES} is '{other}'; use processes or containers"),
    }
}

/// The file that is locked while services are up or start.
fn lock() -> Result<File> {
    std::fs::create_dir_all(state("")).context("create target/services")?;
    File::create(state("lock")).context("open target/services/lock")
}

fn is_up() -> bool {
    of_running_services(root()).is_some()
}

/// Leaves a process in the background that runs [`hold`].
pub(crate) fn up() -> Result<bool> {
    if !is_up() {
        setup::install([])?;
        let _ = std::fs::remove_file(state("env"));
        // In a fresh clone nothing has made the folder yet.
        std::fs::create_dir_all(state("")).context("create target/services")?;

        let log = File::create(state("services.log")).context("create a log")?;
        let mut holder = Command::new(std::env::current_exe().context("find this program")?)
            .args(["services", "hold"])
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("share a log")?)
            .stderr(log)
            // A separate process group does not get the terminal's signals.
            .process_group(0)
            .spawn()
            .context("start the services")?;

        while !is_up() {
            if holder.try_wait().context("look at the services")?.is_some() {
                let output = std::fs::read_to_string(state("services.log")).unwrap_or_default();
                bail!("the services did not start: {}", output.trim());
            }
            pause();
        }
    }
    status()
}

/// Starts the services, writes their addresses to `env`, and runs until that file is deleted.
pub(crate) fn hold() -> Result<bool> {
    let lock = lock()?;
    lock.try_lock().context("other services are up")?;
    let mut services = Services::start()?;
    let postgres = services.variable(POSTGRES_URL)?;
    write_secret("postgres.url", postgres)?;

    let endpoints = format!(
        "# Written by cargo xtask services up; gone with the services.\n\
         [kafka]\nbootstrap-servers = [{:?}]\n\n[database]\nurl = {:?}\n",
        services.kafka()?,
        format!("secret://file{}", state("postgres.url").display()),
    );
    std::fs::write(state("endpoints.toml"), endpoints).context("write the endpoints")?;

    let exports: String = services
        .variables
        .iter()
        .map(|(name, value)| format!("export {name}='{value}'\n"))
        .collect();
    write_secret("env", &exports)?;
    while state("env").exists() && services.servers.iter_mut().all(Server::runs) {
        pause();
    }

    if state("env").exists() {
        println!("a server ended by itself, so all are stopped; see the logs beside this one");
    }
    drop(services);
    for name in ["env", "endpoints.toml", "postgres.url"] {
        let _ = std::fs::remove_file(state(name));
    }
    Ok(true)
}

/// Deletes `env`, and waits for the services to stop.
pub(crate) fn down() -> Result<bool> {
    let _ = std::fs::remove_file(state("env"));
    lock()?.lock().context("wait for the services' end")?;
    println!("no services are up");
    Ok(true)
}

/// Prints whether the services are up.
pub(crate) fn status() -> Result<bool> {
    let up = is_up();
    if up {
        println!("services are up: {}", state("endpoints.toml").display());
    } else {
        println!("no services are up");
    }
    Ok(up)
}

/// Prints a shell command that loads the variables, without printing the password.
pub(crate) fn environment() -> Result<bool> {
    if is_up() {
        println!(". '{}'", state("env").display());
    } else {
        bail!("no services are up; start them by `cargo xtask services up`");
    }
    Ok(true)
}

/// Atomically writes a file that only its owner can read.
fn write_secret(name: &str, text: &str) -> Result<()> {
    let partial = state("partial");
    let _ = std::fs::remove_file(&partial);
    std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&partial)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .and_then(|()| std::fs::rename(&partial, state(name)))
        .with_context(|| format!("write {name}"))
}
