//! Compares the codecs with Apache Avro for Java and Google's Protobuf for Python, on generated
//! schemas and values.
//!
//! The *oracles*, programs in `xtask/testkit/registry`, generate the cases and judge the results.
//! This module answers their requests.

use crate::codec::Codec;
use crate::{contract_of, incompatibilities};
use application_core::wire::{Encoder as _, RegistrySchema};
use serde::Deserialize;
use shared_contract::schema::Schema;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

const RUN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../xtask/testkit/registry/run.sh");
const AVRO: &str = "AvroOracle.java";
const PROTOBUF: &str = "protobuf_oracle.py";

/// One line from an oracle. Bytes are hexadecimal.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Request {
    /// Sets the schema of the requests that follow.
    Compile(String),
    /// The derived contract must accept the payload too.
    Encode(String),
    Decode(String),
    /// A writer's and a reader's schema. The answer is empty if they are compatible.
    Compare(String),
}

fn compile(text: &str) -> Result<(Codec, Schema), String> {
    let mut schema: RegistrySchema = serde_json::from_str(text).unwrap();
    let (contract, _) = contract_of(&mut schema)?.unwrap();
    let contract = Schema::compile(&contract.to_string()).map_err(|error| error.to_string())?;
    Ok((Codec::compile(&schema)?, contract))
}

fn encode((codec, contract): &(Codec, Schema), payload: &str) -> Result<String, String> {
    let checked = contract.check(&serde_json::from_str(payload).unwrap());
    checked.map_err(|findings| format!("the contract rejects it: {findings}"))?;
    let mut body = Vec::new();
    codec.encode(payload, &mut body).map_err(|invalid| invalid.0)?;
    Ok(hex::encode(body))
}

/// Runs an oracle on this many generated schemas, and answers its requests until it exits.
/// The oracle prints the seed of each schema that fails.
/// `COUNTERSIGN_SIM_FIRST` sets the first seed.
fn compare(oracle: &str, schemas: u32) {
    let first_seed = std::env::var("COUNTERSIGN_SIM_FIRST").unwrap_or_else(|_| "1".to_owned());
    let mut child = Command::new(RUN)
        .args([oracle, &first_seed, &schemas.to_string()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut answers = child.stdin.take().unwrap();
    let (mut current, mut compiled) = (None, 0);
    let (mut compatible, mut incompatible) = (0, 0);

    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let answer = match serde_json::from_str(&line.unwrap()).unwrap() {
            Request::Compile(text) => compile(&text).map(|case| {
                (current, compiled) = (Some(case), compiled + 1);
                String::new()
            }),
            Request::Encode(payload) => encode(current.as_ref().unwrap(), &payload),
            Request::Compare(pair) => {
                let [writer, reader]: [RegistrySchema; 2] = serde_json::from_str(&pair).unwrap();
                let reasons = incompatibilities(&writer, &reader);
                if reasons.is_empty() {
                    compatible += 1;
                } else {
                    incompatible += 1;
                }
                Ok(reasons.join("; "))
            }
            Request::Decode(body) => {
                let (codec, _) = current.as_ref().unwrap();
                codec.decode(&hex::decode(body).unwrap()).map_err(|error| error.to_string())
            }
        };
        let line = serde_json::to_string(&answer).unwrap() + "\n";
        answers.write_all(line.as_bytes()).unwrap();
    }

    assert!(child.wait().unwrap().success(), "{oracle} disagrees");
    assert_eq!(compiled, schemas);

    println!("{compatible} schema changes passed, and {incompatible} were refused");
    assert!(
        compatible.min(incompatible) >= schemas / 2,
        "the changes do not exercise both results"
    );
}

#[test]
fn avro_agrees_with_apache_avro() {
    compare(AVRO, 50);
}

#[test]
fn protobuf_agrees_with_google_protobuf() {
    compare(PROTOBUF, 30);
}

/// The same comparisons on many more schemas, for the release test tier.
mod release_tier {
    use super::*;

    #[test]
    fn avro_agrees_on_2000_schemas() {
        compare(AVRO, 2_000);
    }

    #[test]
    fn protobuf_agrees_on_2000_schemas() {
        compare(PROTOBUF, 2_000);
    }
}
