//! Calls to the operator API, and printing their results.

use super::action::{Justification, with_retry_hint};
use crate::output::print_unescaped;
use crate::{Exit, print_line, print_stderr};
use application_core::clock::Timer;
use application_core::history::ports::erasure::ErasureStore;
use application_core::history::reconcile::Verifier;
use application_core::operator::ports::OperatorStore;
use library_operator_api::{BASE, CallError, Client};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fmt::Display;
use std::sync::Arc;
use url::form_urlencoded;

const MAX_PAGE: usize = 1_000;
/// A space, a tab, a no-break space and a byte order mark, percent-encoded.
const ENCODED_BLANKS: [&str; 4] = ["%20", "%09", "%C2%A0", "%EF%BB%BF"];

/// The ports and output format of an operator command.
pub struct Session {
    /// The operator API.
    pub client: Box<dyn Client>,
    /// Set without `--server`. There might be no `serve` process then, so the command executes bulk
    /// actions itself.
    pub store: Option<Arc<dyn OperatorStore>>,
    /// Set without `--server`, so that the command can run an erasure itself.
    pub erasures: Option<Arc<dyn ErasureStore>>,
    /// Set without `--server`, so that the command can run a topic verification itself.
    pub verifier: Option<Box<dyn Fn() -> anyhow::Result<Verifier> + Send + Sync>>,
    /// Paces the polling of a bulk action.
    pub timer: Arc<dyn Timer>,
    /// Whether to print JSON instead of text.
    pub json: bool,
}

// Paths are relative to `BASE`.
impl Session {
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        let response = self.client.get(&format!("{BASE}/{path}")).await;
        response.map_err(|error| explain_id(path, error))
    }

    /// Requests an action. `key` is its idempotency key.
    pub(crate) async fn post(
        &self,
        path: &str,
        key: &str,
        request: &impl Serialize,
    ) -> Result<Value, CallError> {
        let response = self.client.post(&format!("{BASE}/{path}"), key, request).await;
        response.map_err(|error| explain_id(path, error))
    }

    /// Executes an action and prints its outcome as JSON, or else `message`.
    pub(crate) async fn execute(
        &self,
        path: &str,
        why: &Justification,
        request: &impl Serialize,
        message: impl Display,
    ) -> anyhow::Result<Exit> {
        let key = why.key();
        let outcome = with_retry_hint(self.post(path, &key, request).await, None, &key)?;
        self.print(&outcome, |_| message.to_string())?;
        Ok(Exit::Done)
    }

    /// Prints an item as one line of JSON, or as text.
    pub(crate) fn print<T: Serialize>(
        &self,
        item: &T,
        render: impl FnOnce(&T) -> String,
    ) -> anyhow::Result<()> {
        if self.json {
            print_unescaped(serde_json::to_string(item)?)?;
        } else {
            print_line(render(item))?;
        }
        Ok(())
    }

    /// Prints one resource. JSON is passed through whole, because a newer server may send more
    /// fields.
    pub(crate) async fn show<T: DeserializeOwned>(
        &self,
        path: &str,
        render: fn(&T) -> String,
    ) -> anyhow::Result<Exit> {
        if self.json {
            print_unescaped(self.get::<Value>(path).await?)?;
        } else {
            print_line(render(&self.get(path).await?))?;
        }
        Ok(Exit::Done)
    }

    /// Prints up to `limit` items of a paginated list. `field` names the array in each page.
    pub(crate) async fn list<T: Serialize + DeserializeOwned>(
        &self,
        path: &str,
        field: &str,
        query: &impl Serialize,
        limit: usize,
        render: fn(&T) -> String,
    ) -> anyhow::Result<Exit> {
        let print = |mut page: Value| {
            let items: Vec<T> = serde_json::from_value(page[field].take())?;
            for item in &items {
                self.print(item, render)?;
            }
            Ok(items.len())
        };
        self.pages(path, query, limit, print).await?;
        Ok(Exit::Done)
    }

    /// Passes each page of a list to `print`, which returns its number of items, until there are
    /// `limit` items. Returns their number.
    pub(crate) async fn pages(
        &self,
        path: &str,
        query: &impl Serialize,
        limit: usize,
        mut print: impl FnMut(Value) -> anyhow::Result<usize>,
    ) -> anyhow::Result<usize> {
        let query = query_string(query)?;
        let mut cursor = String::new();
        let mut count = 0;
        while count < limit {
            let size = (limit - count).min(MAX_PAGE);
            let page: Value = self.get(&format!("{path}?{query}&limit={size}{cursor}")).await?;
            // An empty page can still have a successor.
            let next = page["next_cursor"].as_str().map(str::to_owned);
            count += print(page)?;
            let Some(next) = next else {
                return Ok(count);
            };
            cursor = format!("&cursor={next}");
        }

        print_stderr(format_args!(
            "the list stops at --limit {limit} and there may be more; raise the limit to see them"
        ));
        Ok(count)
    }
}

/// Names the cause if an object was not found because a shell variable or a file spoiled its ID.
fn explain_id(path: &str, mut error: CallError) -> CallError {
    if let CallError::Refused(problem) = &mut error
        && matches!(problem.status, 400 | 404 | 405)
        && let Some(defect) = id_defect(path)
    {
        defect.clone_into(&mut problem.detail);
    }
    error
}

/// The defect of an ID in a path that was built with [`segment`].
pub(crate) fn id_defect(path: &str) -> Option<&'static str> {
    let path = path.split_once('?').map_or(path, |(path, _)| path);
    path.split('/').find_map(|id| match id {
        "" => Some("The ID is empty. If it is a shell variable, check the command that set it."),
        _ if id.contains("%0D") => Some(
            "The ID contains a carriage return, as the lines of a Windows file do. Remove it, \
             for example with `tr -d '\\r'`.",
        ),
        _ if id.contains("%0A") => Some(
            "The ID has several lines. Pass only the ID; `psql -qAt` prints a result without its \
             heading.",
        ),
        _ if ENCODED_BLANKS.iter().any(|blank| id.starts_with(blank) || id.ends_with(blank)) => {
            Some("The ID starts or ends with a space or an invisible character. Remove it.")
        }
        _ => None,
    })
}

/// Percent-encodes a path segment.
pub(crate) fn segment(text: &str) -> String {
    let text: String = form_urlencoded::byte_serialize(text.as_bytes()).collect();
    text.replace('+', "%20")
}

/// Encodes the fields of a struct or map as query parameters. Any other value, such as `()`, gives
/// an empty query.
pub(crate) fn query_string(query: &impl Serialize) -> anyhow::Result<String> {
    let fields = serde_json::to_value(query)?;
    let mut query = form_urlencoded::Serializer::new(String::new());
    for (name, value) in fields.as_object().into_iter().flatten() {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        query.append_pair(name, &text);
    }
    Ok(query.finish())
}
