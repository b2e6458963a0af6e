//! The comparison of a server's version with a contract's `minimumServerVersion`.

use crate::Connection;

impl Connection {
    /// Makes the connection refuse all work while its server is older than `version`, such as
    /// `2.11.0`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_minimum_version(mut self, version: &str) -> Self {
        self.minimum_version = Some(version.into());
        self
    }

    /// Checks the version of the server that was connected last.
    ///
    /// # Errors
    /// Both versions, and the remedy.
    #[doc(hidden)]
    pub fn check_version(&self) -> Result<(), String> {
        let Some(minimum) = &self.minimum_version else {
            return Ok(());
        };
        match self.client.try_server_info() {
            Some(server) if numbers(&server.version) < numbers(minimum) => Err(format!(
                "nats-server {} is older than the minimumServerVersion {minimum} of the contracts; upgrade the server",
                server.version
            )),
            _ => Ok(()),
        }
    }
}

/// A prerelease counts as its release.
fn numbers(version: &str) -> Vec<u32> {
    let parts = version.split(['.', '-', '+']).take(3);
    parts.map(|part| part.parse().unwrap_or(0)).collect()
}

#[cfg(test)]
mod tests {
    use super::numbers;

    #[test]
    fn compares_versions_by_number() {
        assert!(numbers("2.9.25") < numbers("2.11.0"));
        assert_eq!(numbers("2.12.0-RC.1"), numbers("2.12.0"));
    }
}
