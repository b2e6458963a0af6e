//! Reads and writes the files for *adopting* an outbox table from Debezium or a poller: the *plan*,
//! which maps its rows to Kafka records, the connector's table filters (*table lists*), a contract
//! per topic, and its destination.
//!
//! Invariant: only the plan and its table lists are ever overwritten.
//! An existing profile is appended to.

use anyhow::{Context as _, ensure};
use application_core::debezium::adopt::{Plan, TableLists, destination_of};
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The directory of plan files, beside the profile.
const PLANS: &str = "adoptions";

/// Where an adoption's files are.
#[derive(Debug)]
pub struct AdoptFiles {
    /// The profile, which need not exist.
    pub profile: PathBuf,
    /// The directory of the contract files.
    pub contracts: PathBuf,
    /// The profile's destinations and their topics.
    pub destinations: BTreeMap<String, String>,
}

/// The settings of a profile that does not exist yet.
#[derive(Debug)]
pub struct NewProfile<'a> {
    /// The reference to the database URL.
    pub database: &'a str,
    /// The bootstrap servers.
    pub brokers: &'a [String],
}

impl AdoptFiles {
    /// The files beside a profile that does not exist yet.
    pub fn without_profile(profile: &Path) -> Self {
        Self {
            profile: profile.to_owned(),
            contracts: profile.with_file_name("messaging").join("contracts"),
            destinations: BTreeMap::new(),
        }
    }

    /// Reads a table's plan, if it has one.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn read_plan(&self, table: &str) -> anyhow::Result<Option<Plan>> {
        let file = self.plan_file(table);
        let Some(plan) = read_json::<Plan>(&file)? else {
            return Ok(None);
        };
        ensure!(plan.table == table, "{} is the plan of table {}", file.display(), plan.table);
        Ok(Some(plan))
    }

    /// Writes a plan and whatever the profile and the contracts lack for it.
    /// Returns the changed files.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn write(&self, plan: &Plan, new_profile: &NewProfile<'_>) -> anyhow::Result<Vec<PathBuf>> {
        self.write_files(plan, new_profile, None)
    }

    /// Like [`Self::write`], and sets `partitioner` on the destinations that it adds.
    pub(super) fn write_files(
        &self,
        plan: &Plan,
        new_profile: &NewProfile<'_>,
        partitioner: Option<&str>,
    ) -> anyhow::Result<Vec<PathBuf>> {
        let mut written = Vec::new();
        let mut profile_additions = String::new();
        // Tombstones are meant for a compacted topic, so the destination must allow compaction.
        let encoding = plan.mapping.encoding.as_ref();
        let sends_tombstones = encoding.is_some_and(|encoding| encoding["tombstone"] == true);

        // Each topic needs a contract, and a destination in the profile. The format `record`
        // publishes the record that the plan maps from a row, instead of a JSON envelope.
        for (topic, contract) in &plan.mapping.topics {
            let destination = destination_of(contract);
            written.extend(self.write_missing_contract_files(contract, destination)?);

            if !self.destinations.contains_key(destination) {
                profile_additions += &format!(
                    "\n[destinations.{destination}]\ntopic = \"{topic}\"\nformat = \"record\"\n"
                );
                if sends_tombstones {
                    profile_additions += "compaction = \"allowed\"\n";
                }
                profile_additions
                    .extend(partitioner.map(|name| format!("partitioner = \"{name}\"\n")));
            } else if partitioner.is_some() {
                crate::print_stderr(format_args!(
                    "--partitioner does not change an existing destination; set destinations.{destination}.partitioner in the profile"
                ));
            }
        }

        if !self.profile.exists() {
            profile_additions.insert_str(0, &new_profile.text());
        }
        if !profile_additions.is_empty() {
            append_to(&self.profile, &profile_additions)?;
            written.push(self.profile.clone());
        }

        let file = self.plan_file(&plan.table);
        overwrite(&file, &(serde_json::to_string_pretty(plan)? + "\n"))?;
        written.push(file);
        Ok(written)
    }

    /// Writes the settings and the schema of a contract's first version, unless they exist.
    /// Returns the new files.
    fn write_missing_contract_files(
        &self,
        contract: &str,
        destination: &str,
    ) -> anyhow::Result<Vec<PathBuf>> {
        let settings = format!("destination = \"{destination}\"\naggregate = \"row\"\n");
        let schema = include_str!("record.schema.json");

        let mut written = Vec::new();
        for (extension, text) in [("toml", settings.as_str()), ("schema.json", schema)] {
            let file = self.contracts.join(format!("{contract}.v1.{extension}"));
            if !file.exists() {
                overwrite(&file, text)?;
                written.push(file);
            }
        }
        Ok(written)
    }

    /// Reads the table lists of a plan's connector. Plans of release 0.1.3 and earlier have none.
    ///
    /// # Errors
    /// The file is unreadable or invalid.
    pub fn read_lists(&self, table: &str) -> anyhow::Result<Option<TableLists>> {
        read_json(&self.lists_file(table))
    }

    pub(super) fn write_lists(&self, table: &str, lists: &TableLists) -> anyhow::Result<PathBuf> {
        let file = self.lists_file(table);
        overwrite(&file, &(serde_json::to_string_pretty(lists)? + "\n"))?;
        Ok(file)
    }

    /// The lists have their own file, because earlier releases reject unknown members in a plan.
    fn lists_file(&self, table: &str) -> PathBuf {
        self.plan_file(table).with_extension("table-lists.json")
    }

    /// The file is named after the table, without its quotes and special characters.
    fn plan_file(&self, table: &str) -> PathBuf {
        let name = table.replace('"', "");
        let name = name.replace(|letter: char| !letter.is_alphanumeric() && letter != '.', "_");
        self.profile.with_file_name(PLANS).join(name + ".json")
    }
}

impl NewProfile<'_> {
    fn text(&self) -> String {
        format!(
            "# For production, set environment = \"production\" and add the Kafka login and CA under [kafka].\n\
             environment = \"development\"\n\
             database = {}\n\
             contracts = \"messaging/contracts\"\n\n\
             [kafka]\n\
             brokers = {}\n",
            json!(self.database),
            json!(self.brokers)
        )
    }
}

/// Reads a plan or its table lists. `None` if the file does not exist.
fn read_json<T: serde::de::DeserializeOwned>(file: &Path) -> anyhow::Result<Option<T>> {
    let text = match library_input::PLAN.read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.with_context(|| format!("cannot read {}", file.display()))?,
    };
    let value = serde_json::from_str(&text).with_context(|| {
        format!("{} is not a valid plan; delete it and plan again", file.display())
    })?;
    Ok(Some(value))
}

fn overwrite(file: &Path, text: &str) -> anyhow::Result<()> {
    write_with(fs::OpenOptions::new().write(true).truncate(true), file, text)
}

fn append_to(file: &Path, text: &str) -> anyhow::Result<()> {
    write_with(fs::OpenOptions::new().append(true), file, text)
}

/// Creates the file and its folder if they are missing.
fn write_with(options: &mut fs::OpenOptions, file: &Path, text: &str) -> anyhow::Result<()> {
    let mut write = || {
        fs::create_dir_all(file.parent().unwrap_or(Path::new("")))?;
        options.create(true).open(file)?.write_all(text.as_bytes())
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}
