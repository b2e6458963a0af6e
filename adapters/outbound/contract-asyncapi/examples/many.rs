//! Measures reading and checking a large bundle:
//! `cargo run --release -p outbound-contract-asyncapi --example many`. The column `prove s` is the
//! time that the bundle's proof takes.
//!
//! It reports CPU time, which other load on the machine hardly affects. Each contract has ten
//! channels, a stream and a consumer, and sends on five of the channels to the next contract, to
//! which it is linked.

use domain_core::hashing::Sha256Digest;
use outbound_contract_asyncapi::{Bundle, Options};
use std::fmt::Write as _;
use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("contracts  channels  read s  prove s");
    for contracts in [250, 500, 1000, 2000] {
        let folder = tempfile::tempdir()?;
        write_bundle(folder.path(), contracts)?;
        let previous_bundle = None;
        Bundle::read(folder.path())?.lock(previous_bundle)?;

        let start = cpu_seconds()?;
        let bundle = Bundle::read(folder.path())?;
        let after_read = cpu_seconds()?;
        let proof = bundle.check(&Options::default())?;
        let read = after_read - start;
        let proved = cpu_seconds()? - after_read;
        assert!(proof.to_string().starts_with(&format!("{contracts} contracts")));

        println!("{contracts:9}  {:8}  {read:6.2}  {proved:7.2}", contracts * 10);
    }
    Ok(())
}

/// This thread's CPU time in seconds, from Linux's scheduler statistics.
fn cpu_seconds() -> Result<f64, Box<dyn std::error::Error>> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanoseconds = text.split(' ').next().unwrap_or_default().parse::<f64>()?;
    Ok(nanoseconds / 1e9)
}

fn write_bundle(folder: &Path, contracts: usize) -> std::io::Result<()> {
    // In reverse order, because each contract contains the digest of the next.
    let mut next_sha256 = None;
    for index in (0..contracts).rev() {
        let text = contract(index, next_sha256.as_deref()).unwrap_or_default();
        let path = folder.join(format!("c{index}"));
        std::fs::create_dir(&path)?;
        std::fs::write(path.join("asyncapi.yaml"), &text)?;
        next_sha256 = Some(Sha256Digest::of(text.as_bytes()).to_hex());
    }
    Ok(())
}

/// The YAML of contract number `index`, which imports the next one, if any, by its hash.
fn contract(index: usize, next_sha256: Option<&str>) -> Result<String, std::fmt::Error> {
    let mut channels = String::new();
    let mut operations = String::new();
    let mut links = String::new();
    let mut channel_parameters = String::new();
    let mut operation_transports = String::new();
    let previous = index.checked_sub(1);

    // Each round adds an outgoing and an incoming channel, each with its operation and its NATS
    // settings, and links the outgoing one to the next contract's incoming one.
    for number in 0..5 {
        // The channel's name, the contract whose subjects it uses, and its operation's action.
        let ends = [("out", Some(index), "send"), ("in", previous, "receive")];
        for (name, team, action) in ends {
            // The first contract receives from a team that has no contract.
            let team = team.map_or("none".to_owned(), |team| format!("team{team}"));
            let name = format!("{name}{number}");
            writeln!(
                channels,
                "  {name}: {{address: '{team}.{{peer}}.c{number}', parameters: {{peer: {{}}}}, messages: {{it: {{payload: {{$ref: '#/components/schemas/It'}}}}}}}}"
            )?;

            writeln!(
                operations,
                "  {name}: {{action: {action}, channel: {{$ref: '#/channels/{name}'}}}}"
            )?;

            writeln!(channel_parameters, "    {name}: {{parameters: {{peer: Peer}}}}")?;
            let transport = match action {
                "send" => "publish: {api: jetstream, confirmation: stream-ack, stream: own}",
                _ => "subscribe: {api: core}",
            };
            writeln!(operation_transports, "    {name}: {{{transport}}}")?;
        }

        writeln!(
            links,
            "    - {{send: out{number}, receive: {{contract: next, operation: in{number}}}}}"
        )?;
    }

    let imports = match next_sha256 {
        None => String::new(),
        Some(sha256) => format!(
            "  imports: {{next: {{contract: 'urn:team:{0}', version: 1.0.0, path: c{0}/asyncapi.yaml, sha256: '{sha256}'}}}}\n  links:\n{links}",
            index + 1
        ),
    };

    Ok(format!(
        "asyncapi: 3.1.0
id: urn:team:{index}
info: {{title: Team {index}, version: 1.0.0}}
channels:
{channels}operations:
{operations}components:
  schemas:
    It: {{type: object, additionalProperties: false, required: [id, at, what], properties: {{id: {{type: string}}, at: {{type: integer}}, what: {{type: string, maxLength: 100}}}}}}
x-nats-contract:
  version: 0.2.0-draft
  deployment: {{binding: all, minimumServerVersion: 2.11.0}}
{imports}  tokenTypes: {{Peer: {{kind: token, alphabet: lower, first: letter, minLength: 2, maxLength: 20, prefix: ''}}}}
  channels:
{channel_parameters}  operations:
{operation_transports}  streams:
    own: {{authority: contract, config: {{name: T{index}, subjects: [team{index}.>], retention: limits, storage: file, num_replicas: 3, max_age: 3600000000000, max_msgs: 100000, max_bytes: 268435456, discard: new, duplicate_window: 3600000000000}}}}
  consumers:
    all: {{stream: own, authority: contract, config: {{durable_name: audit, filter_subject: team{index}.>, ack_policy: explicit, deliver_policy: all, ack_wait: 30000000000, max_deliver: 100, max_ack_pending: 1000, replay_policy: instant}}}}
"
    ))
}
