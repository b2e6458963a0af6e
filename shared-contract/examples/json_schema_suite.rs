//! Runs the official JSON Schema Test Suite (Draft 2020-12) with the options that payload schemas
//! are compiled with, and prints every case whose outcome is not the suite's.
//!
//! `cargo run -p shared-contract --example json_schema_suite -- FOLDER`, a checkout of the suite.

use serde_json::Value;
use shared_contract::schema::options;
use std::error::Error;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let suite = std::env::args().nth(1).ok_or("name the suite's folder")?;
    let tests = Path::new(&suite).join("tests/draft2020-12");

    for part in ["", "optional", "optional/format"] {
        let mut matching = 0;
        let mut differing = 0;

        let mut not_compiled = 0;
        for file in files(&tests.join(part))? {
            let groups: Vec<Value> = serde_json::from_slice(&std::fs::read(&file)?)?;
            for group in &groups {
                let place = format!("{}: {}", file.display(), group["description"]);
                let tests = group["tests"].as_array().ok_or("a group has tests")?;
                let validator = match options().build(&group["schema"]) {
                    Ok(validator) => validator,
                    Err(error) => {
                        not_compiled += tests.len();
                        println!("{place}: not compiled: {error}");
                        continue;
                    }
                };

                for test in tests {
                    if test["valid"] == validator.is_valid(&test["data"]) {
                        matching += 1;
                    } else {
                        differing += 1;
                        println!("{place}: {}: not {}", test["description"], test["valid"]);
                    }
                }
            }
        }
        println!(
            "[{part}] {matching} as expected, {differing} otherwise, {not_compiled} not compiled"
        );
    }
    Ok(())
}

fn files(folder: &Path) -> Result<Vec<PathBuf>, Box<dyn Error>> {
    let entries = std::fs::read_dir(folder)?.map(|entry| entry.map(|entry| entry.path()));
    let mut files = entries.collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| file.extension().is_some_and(|ending| ending == "json"));
    files.sort();
    Ok(files)
}
