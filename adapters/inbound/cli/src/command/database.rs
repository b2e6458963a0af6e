//! The `--database` option, and the secret reference that it takes.

use clap::Args;

/// A secret's location, in the profile's syntax. The CLI parses it and passes it back unread.
pub trait SecretRef: Clone + Send + Sync + 'static {
    /// Parses a command-line argument.
    ///
    /// # Errors
    /// A description of the accepted syntax.
    fn parse(text: &str) -> Result<Self, String>;
}

/// Overrides the profile's database user.
#[derive(Debug, Args)]
pub struct Database<S: SecretRef> {
    /// Connect as another database user: secret://env/NAME or secret://file/PATH holding the
    /// connection URL
    #[arg(long, global = true, value_name = "SECRET", value_parser = S::parse)]
    pub database: Option<S>,
}
