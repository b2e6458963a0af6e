//! Checks the files that libraries find through the environment and read without a limit.

use anyhow::Context as _;
use library_input::{CERTIFICATES, CREDENTIALS};
use std::env;
use std::path::PathBuf;

/// Refuses a trust store or a PostgreSQL password file that is too large or endless.
pub(super) fn check_files() -> anyhow::Result<()> {
    let named = |variable: &'static str| (variable, env::var_os(variable).map(PathBuf::from));
    let default = env::home_dir().map(|home| home.join(".pgpass"));
    for ((name, file), limit) in [
        (named("SSL_CERT_FILE"), CERTIFICATES),
        (named("PGPASSFILE"), CREDENTIALS),
        (("the PostgreSQL password file", default), CREDENTIALS),
    ] {
        if let Some(file) = file {
            limit.check(&file).with_context(|| format!("{name}: {}", file.display()))?;
        }
    }
    Ok(())
}
