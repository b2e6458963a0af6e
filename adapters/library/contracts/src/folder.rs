//! Loads a folder of contracts.
//! Each version has its settings in `NAME.vN.toml` and a `NAME.vN.schema.json`.

use crate::contract::read_format;
use crate::{Contract, Findings};
use application_core::wire::{ContractFormat, RegistrySchema};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// The ending of a version's settings file. Its *stem*, `NAME.vN`, precedes each of these endings.
pub(crate) const TERMS: &str = ".toml";
pub(crate) const SCHEMA: &str = ".schema.json";
/// The ending of the optional copy of the schema registry's schema.
pub(crate) const REGISTRY: &str = ".registry.json";

/// Reads every contract of the folder, in the order of their names.
///
/// # Errors
/// Lists every problem in every file.
pub fn load(folder: &Path) -> Result<Vec<Contract>, Findings> {
    let mut contracts = Vec::new();
    let mut found = Vec::new();
    for stem in &stems(folder)? {
        let texts = (read(folder, stem, TERMS), read(folder, stem, SCHEMA));
        let contract = match texts {
            (Ok(terms), Ok(schema)) => Contract::read(stem, &terms, schema),
            (terms, schema) => {
                Err(Findings([terms.err(), schema.err()].into_iter().flatten().collect()))
            }
        };
        match contract {
            Ok(contract) => contracts.push(contract),
            Err(Findings(findings)) => found.extend(findings),
        }
    }

    // The record key depends on the aggregate type and the destination, so changing either would
    // break an aggregate's order across versions.
    let mut first_by_id = BTreeMap::new();
    for contract in &contracts {
        let first = *first_by_id.entry(contract.id.as_str()).or_insert(contract);
        for (what, ours, theirs) in [
            ("aggregate", contract.aggregate.as_str(), first.aggregate.as_str()),
            ("destination", contract.destination.as_str(), first.destination.as_str()),
        ] {
            if ours != theirs {
                let stem = contract.stem();
                let other = first.stem();
                found.push(format!(
                    "{stem}{TERMS}: {what} is {ours}, but {theirs} in {other}; all versions of a contract must have \
                     the same {what}"
                ));
            }
        }
    }
    Findings(found).or(contracts)
}

/// The `NAME.vN` of each contract file, valid or not.
pub(crate) fn stems(folder: &Path) -> Result<BTreeSet<String>, Findings> {
    let io = |error: std::io::Error| Findings::from(format!("{}: {error}", folder.display()));
    let mut stems = BTreeSet::new();
    for entry in fs::read_dir(folder).map_err(io)? {
        let name = entry.map_err(io)?.file_name();
        let name = name.to_string_lossy();
        if let Some(stem) = name.strip_suffix(TERMS).or(name.strip_suffix(SCHEMA)) {
            stems.insert(stem.to_owned());
        }
    }
    Ok(stems)
}

/// The wire settings of the folder's `contracts`, by contract id and version. A contract that is
/// compiled into the program, and so has no file, has the defaults.
///
/// # Errors
/// A contract file that can no longer be read.
pub fn formats(
    folder: &Path,
    contracts: &[Contract],
) -> Result<BTreeMap<(String, u32), ContractFormat>, Findings> {
    let entry = |contract: &Contract| {
        Ok(((contract.id.to_string(), contract.version.value()), format(folder, contract)?))
    };
    contracts.iter().map(entry).collect()
}

/// The registry schema that a contract was derived from, if it has one.
///
/// # Errors
/// Its file is unreadable or invalid.
pub fn registry_schema(
    folder: &Path,
    contract: &Contract,
) -> Result<Option<RegistrySchema>, Findings> {
    let stem = contract.stem();
    if !folder.join(format!("{stem}{REGISTRY}")).exists() {
        return Ok(None);
    }
    serde_json::from_str(&read(folder, &stem, REGISTRY)?).map_err(|error| {
        format!("{stem}{REGISTRY}: {error}; write it again with `countersign contracts add`").into()
    })
}

/// The wire settings in a contract's settings file, or the defaults if it has no file.
pub(crate) fn format(folder: &Path, contract: &Contract) -> Result<ContractFormat, Findings> {
    let stem = contract.stem();
    if !folder.join(format!("{stem}{TERMS}")).exists() {
        return Ok(ContractFormat::default());
    }
    Ok(read_format(&read(folder, &stem, TERMS)?))
}

/// Reads one file of a contract version, within the size limit for its kind.
pub(crate) fn read(folder: &Path, stem: &str, ending: &str) -> Result<String, String> {
    let name = format!("{stem}{ending}");
    let limit = match ending {
        SCHEMA | REGISTRY => library_input::SCHEMA,
        _ => library_input::CONTRACT,
    };
    let text = limit.read_to_string(folder.join(&name));

    // Normalize the line endings, so that the published text does not depend on the checkout.
    text.map(|text| text.replace("\r\n", "\n")).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => {
            format!("{name} is missing; create it with `countersign contracts add`")
        }
        _ => format!("{name}: {error}"),
    })
}
