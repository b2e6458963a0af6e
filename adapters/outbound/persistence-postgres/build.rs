//! Lists the files of `migrations/` for `src/migrate/source.rs`, so that adding a file is enough to
//! add a migration.
//!
//! A *versioned* migration, `0001_NAME.sql`, is applied once. A *repeatable* one, `R__NAME.sql`,
//! has current definitions, and is applied again whenever those change.
//!
//! Invariant: versioned migrations are numbered from 1 without gaps or duplicates, or the build
//! fails.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=migrations");
    let mut files = Vec::new();
    for entry in fs::read_dir("migrations")? {
        files.push(entry?.file_name().to_string_lossy().into_owned());
    }
    files.sort();

    let mut versioned = Vec::new();
    let mut repeatable = Vec::new();
    let visible = files.iter().filter(|file| !file.starts_with('.'));

    for name in visible.filter_map(|file| file.strip_suffix(".sql")) {
        let sql = format!(
            r#"include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/migrations/{name}.sql"))"#
        );
        let prefix = format!("{:04}_", versioned.len() + 1);

        // The name becomes part of an SQL literal.
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if is_plain && name.starts_with("R__") {
            repeatable.push(sql);
        } else if is_plain && name.starts_with(&prefix) {
            versioned.push(format!("Versioned {{ name: {name:?}, sql: {sql} }}"));
        } else {
            return Err(format!(
                "migrations/{name}.sql: expected {prefix}NAME.sql (the next free number) or R__NAME.sql, where NAME \
                 has only letters, digits and underscores; rename the file"
            )
            .into());
        }
    }

    let output = env::var("OUT_DIR")?;
    let write = |file, code| fs::write(Path::new(&output).join(file), code);
    write("versioned.rs", format!("&[{}]", versioned.join(",\n")))?;
    write("repeatable.rs", format!("concat!({})", repeatable.join(",\n")))?;
    Ok(())
}
