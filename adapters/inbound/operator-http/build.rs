//! Lists the repository's `runbooks/*.md`, so that the console embeds every one of them.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

const RUNBOOKS: &str = "../../../runbooks";

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={RUNBOOKS}");
    let mut entries = Vec::new();
    for file in fs::read_dir(RUNBOOKS)? {
        let file = file?.file_name();
        if let Some(name) = file.to_str().and_then(|file| file.strip_suffix(".md")) {
            let path = format!("/{RUNBOOKS}/{name}.md");
            entries.push(format!(
                "({name:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?})))"
            ));
        }
    }

    entries.sort();
    let list = Path::new(&env::var("OUT_DIR")?).join("runbooks.rs");
    Ok(fs::write(list, format!("&[{}]", entries.join(",\n")))?)
}
