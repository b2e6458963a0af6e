//! References to secrets in files and environment variables.
//!
//! Invariant: neither an error nor `Debug` nor `Display` shows a secret.

use library_input::{NotText, SECRET};
use secrecy::{ExposeSecret as _, SecretString};
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

/// The source of a secret.
#[derive(Debug, Clone)]
pub enum Secret {
    /// `secret://file/PATH`: the file's text without its last line break.
    File(PathBuf),
    /// `secret://env/NAME`: an environment variable.
    Variable(String),
    /// The secret itself; refused in production.
    Literal(SecretString),
}

/// Why a secret cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// The file cannot be read.
    #[error("cannot read the secret file {}: {}", path.display(), cause(*kind))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        kind: ErrorKind,
    },
    /// The file or the variable is not text.
    #[error("cannot read the secret {reference}: {problem}")]
    Encoding {
        /// The `secret://` reference.
        reference: String,
        /// The line and the remedy.
        problem: NotText,
    },
    /// The variable is not set.
    #[error("the environment variable {0} is not set{hint}", hint = variable_hint(.0))]
    NotSet(String),
    /// The secret is empty, or only a line break.
    #[error("the secret {0} is empty; check the command that writes or sets it")]
    Empty(String),
    /// The secret is too large.
    #[error("the secret {reference} {excess}")]
    TooLarge {
        /// The `secret://` reference.
        reference: String,
        /// The limit and the remedy.
        excess: io::Error,
    },
}

fn variable_hint(name: &str) -> String {
    if name.starts_with('$') {
        return "; write its name without `$`".to_owned();
    }

    match [".env.local", ".env"].into_iter().find(|file| PathBuf::from(file).is_file()) {
        Some(file) => format!(
            "; countersign does not read {file}, \
             so export its variables first: `set -a; . ./{file}; set +a`"
        ),
        None => String::new(),
    }
}

fn cause(kind: ErrorKind) -> String {
    match kind {
        ErrorKind::TimedOut => {
            "timed out; if it is a pipe, check the command that writes to it".to_owned()
        }
        kind => kind.to_string(),
    }
}

impl Secret {
    pub(super) const ALLOWED: &str =
        "\"secret://file/PATH\" or \"secret://env/NAME\" (in development, also a literal string)";

    /// Parses a `secret://` reference. Any other text is a literal secret.
    ///
    /// # Errors
    /// The text is blank or a malformed reference. The message lists the accepted forms.
    pub fn parse(text: &str) -> Result<Self, String> {
        let Some(reference) = text.strip_prefix("secret://") else {
            if text.trim().is_empty() {
                return Err(Self::ALLOWED.to_owned());
            }
            return Ok(Self::Literal(SecretString::from(text)));
        };

        match reference.split_once('/') {
            Some(("file", path)) if !path.is_empty() && !path.ends_with('/') => {
                Ok(Self::File(PathBuf::from(format!("/{path}"))))
            }
            Some(("env", name)) if !name.is_empty() && !name.contains(['=', '/', '\0']) => {
                Ok(Self::Variable(name.to_owned()))
            }
            _ => Err(Self::ALLOWED.to_owned()),
        }
    }

    /// Reads the secret's current value.
    pub fn read(&self) -> Result<SecretString, SecretError> {
        let encoding = |problem| SecretError::Encoding { reference: self.to_string(), problem };
        let too_large = |excess| SecretError::TooLarge { reference: self.to_string(), excess };

        let text = match self {
            Self::File(path) => {
                SECRET.read_to_string(path).map_err(|error| match error.downcast::<NotText>() {
                    Ok(problem) => encoding(problem),
                    Err(error) if error.kind() == ErrorKind::FileTooLarge => too_large(error),
                    Err(error) => {
                        SecretError::Unreadable { path: path.clone(), kind: error.kind() }
                    }
                })?
            }
            // A variable often holds a file's content, with its byte order mark.
            Self::Variable(name) => {
                let value =
                    std::env::var_os(name).ok_or_else(|| SecretError::NotSet(name.clone()))?;
                library_input::decode(value.as_encoded_bytes()).map_err(encoding)?.into_owned()
            }
            Self::Literal(secret) => return Ok(secret.clone()),
        };

        let text = SecretString::from(text.trim_end_matches(['\r', '\n']));
        SECRET.admit(text.expose_secret().len()).map_err(too_large)?;
        if text.expose_secret().is_empty() {
            return Err(SecretError::Empty(self.to_string()));
        }
        Ok(text)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "secret://file{}", path.display()),
            Self::Variable(name) => write!(f, "secret://env/{name}"),
            Self::Literal(_) => f.write_str("(literal secret, hidden)"),
        }
    }
}

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File(one), Self::File(other)) => one == other,
            (Self::Variable(one), Self::Variable(other)) => one == other,
            (Self::Literal(one), Self::Literal(other)) => {
                one.expose_secret() == other.expose_secret()
            }
            _ => false,
        }
    }
}

impl Eq for Secret {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_are_absolute_and_literals_never_show() {
        let file = Secret::parse("secret://file/etc/orders/url").unwrap();
        assert_eq!(file, Secret::File("/etc/orders/url".into()));
        assert_eq!(file.to_string(), "secret://file/etc/orders/url");

        let variable = Secret::parse("secret://env/DATABASE_URL").unwrap();
        assert_eq!(variable.to_string(), "secret://env/DATABASE_URL");
        let literal = Secret::parse("postgres://user:hunter2@db/x").unwrap();
        assert!(!format!("{literal} {literal:?}").contains("hunter2"));

        for bad in [
            "",
            " ",
            "secret://",
            "secret://file",
            "secret://file/",
            "secret://env/",
            "secret://vault/x",
        ] {
            assert!(Secret::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_secret_is_the_files_text_without_its_last_line_break() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let secret = Secret::File(file.path().to_owned());
        assert!(matches!(secret.read(), Err(SecretError::Empty(_))));
        std::fs::write(file.path(), " hunter2 \r\n").unwrap();
        assert_eq!(secret.read().unwrap().expose_secret(), " hunter2 ");
        std::fs::write(file.path(), "\u{feff}hunter2\r\n").unwrap();
        assert_eq!(secret.read().unwrap().expose_secret(), "hunter2");

        // UTF-16LE with a byte order mark.
        std::fs::write(file.path(), b"\xFF\xFEp\0\xE4\0\r\0\n\0").unwrap();
        assert_eq!(secret.read().unwrap().expose_secret(), "pä");
        let unset = Secret::Variable("COUNTERSIGN_NO_SUCH_VARIABLE".to_owned());
        assert!(matches!(unset.read(), Err(SecretError::NotSet(_))));
    }
}
