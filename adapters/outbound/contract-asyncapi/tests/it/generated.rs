//! The Rust and TypeScript code that is generated from a bundle compiles without dependencies, and
//! passes the test cases for NATS subjects that are generated with it. `Plant` is a temporary copy
//! of the example bundle, and the edit `[PLANNER, old, new]` replaces text in its planner
//! application's contract.

use crate::plant::Plant;
use outbound_contract_asyncapi::{Bundle, Generated, Language, Options};
use std::path::{Path, PathBuf};
use std::process::Command;

/// `Plant`'s abbreviation for the planner's contract.
const PLANNER: &str = "P";

/// A bundle that uses every template feature: enumerations, filters and reserved words.
fn bundle() -> Plant {
    let plant = Plant::new();
    // Adds two types of subject parameters: an enumeration, and a token with a prefix.
    plant.edit(&[PLANNER, "    Op: {kind", "    Team: {kind: enum, values: [north, south-2]}\n    Code: {kind: token, alphabet: ascii, first: any, minLength: 3, maxLength: 9, prefix: x_}\n    Op: {kind"]);
    // Gives the channel `notice` parameters named as a keyword, with a hyphen and in camel case.
    plant.edit(&[PLANNER, "notice: {address: sites.inspected, ", "notice: {address: 'sites.{type}.{team-name}.{operationId}', parameters: {type: {}, team-name: {}, operationId: {}}, "]);
    // Assigns their types, and adds two filters.
    plant.edit(&[PLANNER, "notice: {parameters: {}}", "notice: {parameters: {type: Code, team-name: Team, operationId: Op}, filters: {all: 'sites.>', ours: 'sites.*.{team-name}.*'}}"]);
    // Gives them values in the pipeline step that sends on this channel.
    plant.edit(&[PLANNER, "{subject: {}, payload: {/approvals", "{subject: {type: {literal: x_1}, team-name: {literal: north}, operationId: {context: operationId}}, payload: {/approvals"]);
    plant.lock().unwrap();
    plant
}

/// Generates the code twice, to assert that it is deterministic.
fn generate(plant: &Plant, language: Language) -> Vec<Generated> {
    let bundle = Bundle::read(plant.folder()).unwrap();
    let files = bundle.generate(language, &Options::default()).unwrap();
    let again = bundle.generate(language, &Options::default()).unwrap();
    assert_eq!(files, again);
    files
}

fn write(files: &[Generated], folder: &Path) {
    for file in files {
        std::fs::write(folder.join(&file.name), &file.text).unwrap();
    }
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}\n{text}");
    text.into_owned()
}

#[test]
fn rust_compiles_and_passes_its_cases() {
    let folder = tempfile::tempdir().unwrap();
    write(&generate(&bundle(), Language::Rust), folder.path());
    let program = folder.path().join("contracts");
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    run(Command::new(rustc)
        .args(["--test", "--edition=2024", "--crate-name=contracts", "-Dwarnings", "mod.rs", "-o"])
        .arg(&program)
        .current_dir(folder.path()));
    let printed = run(&mut Command::new(program));
    assert!(printed.contains("1 passed"), "{printed}");
}

#[test]
fn typescript_compiles_and_passes_its_cases() {
    let folder = tempfile::tempdir().unwrap();
    write(&generate(&bundle(), Language::TypeScript), folder.path());
    run(Command::new("node")
        .arg(compiler())
        .args(["--strict", "--noUnusedLocals", "--noUncheckedIndexedAccess", "--target", "es2022"])
        .arg("--erasableSyntaxOnly")
        .args(["--module", "es2022", "--moduleResolution", "bundler", "planner.ts", "worker.ts"])
        .current_dir(folder.path()));

    let package = folder.path().join("package.json");
    std::fs::write(package, r#"{"type": "module"}"#).unwrap();
    let printed = run(Command::new("node").arg("cases.test.mjs").current_dir(folder.path()));
    assert!(printed.contains("cases hold"), "{printed}");
}

/// The TypeScript compiler, fetched once for this target folder.
fn compiler() -> PathBuf {
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join("typescript");
    let compiler = home.join("node_modules/typescript/bin/tsc");
    if !compiler.is_file() {
        std::fs::create_dir_all(&home).unwrap();
        run(Command::new("npm")
            .args(["install", "--ignore-scripts", "--no-audit", "--no-fund", "typescript@7.1.2"])
            .arg("--prefix")
            .arg(&home));
    }
    compiler
}
