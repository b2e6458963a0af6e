//! Compares the expected configuration of a stream or consumer with the server's, field by field.

use serde_json::Value;

/// Fields that are ignored unless the contract sets them.
const IGNORED: [&str; 4] = ["description", "metadata", "name", "placement"];
/// The server's default for a consumer's `max_waiting`.
const DEFAULT_MAX_WAITING: u64 = 512;

/// A field whose value on the server is not the expected one.
#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    /// The field's name in JetStream's configuration.
    pub field: String,
    /// `None` if the contract leaves it out, which means the server's default.
    pub wanted: Option<Value>,
    /// The server's value.
    pub found: Option<Value>,
}

impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = |value: &Option<Value>| {
            value.as_ref().map_or("the default".to_owned(), Value::to_string)
        };
        write!(f, "{} is {}, expected {}", self.field, text(&self.found), text(&self.wanted))
    }
}

/// The fields of `wanted` that the server's configuration does not match, and then the server's
/// other fields that differ from their defaults.
pub(crate) fn differences(wanted: &Value, found: &Value) -> Vec<Difference> {
    let empty = serde_json::Map::new();
    let [wanted, found] = [wanted, found].map(|config| config.as_object().unwrap_or(&empty));
    let difference = |field: &String| Difference {
        field: field.clone(),
        wanted: wanted.get(field).cloned(),
        found: found.get(field).cloned(),
    };
    let mismatched = wanted.iter().filter(|(field, value)| found.get(*field) != Some(*value));

    // The server may also have settings that a contract cannot express.
    let unexpected = found.iter().filter(|(field, value)| {
        !wanted.contains_key(*field)
            && !IGNORED.contains(&field.as_str())
            && !is_default(field, value)
    });
    mismatched.chain(unexpected).map(|(field, _)| difference(field)).collect()
}

/// Whether servers report this value for an unset field.
fn is_default(field: &str, value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => {
            matches!(number.as_i64(), Some(-1 | 0))
                || (field == "max_waiting" && *value == DEFAULT_MAX_WAITING)
        }
        Value::String(text) => text.is_empty() || text == "none",
        Value::Array(values) => values.is_empty(),
        Value::Object(members) => members.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn ignores_server_defaults_and_metadata() {
        let wanted = json!({"name": "A", "max_msgs": 10, "subjects": ["a.>"]});
        let found = json!({"name": "A", "max_msgs": 10, "subjects": ["a.>"], "max_consumers": -1,
            "metadata": {"_nats.ver": "2.15.1"}, "compression": "none", "consumer_limits": {}});
        assert_eq!(differences(&wanted, &found), []);

        let found = json!({"name": "A", "max_msgs": 11, "max_msgs_per_subject": 1});
        let messages: Vec<_> =
            differences(&wanted, &found).iter().map(ToString::to_string).collect();
        assert_eq!(
            messages,
            [
                "max_msgs is 11, expected 10",
                "subjects is the default, expected [\"a.>\"]",
                "max_msgs_per_subject is 1, expected the default",
            ]
        );
    }
}
