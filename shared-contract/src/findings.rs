//! A list of validation errors that are reported together.

/// Validation errors. Each is one sentence with the location and the rule, and never quotes a
/// value.
#[derive(Debug, Clone, Default, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct Findings(pub Vec<String>);

impl Findings {
    /// Returns `value` if there are no findings.
    ///
    /// # Errors
    /// The findings, when there are any.
    pub fn or<T>(self, value: T) -> Result<T, Self> {
        if self.0.is_empty() { Ok(value) } else { Err(self) }
    }
}

impl From<String> for Findings {
    fn from(finding: String) -> Self {
        Self(vec![finding])
    }
}
