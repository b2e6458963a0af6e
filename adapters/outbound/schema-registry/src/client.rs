//! Looks up, registers and fetches schemas and their references through Confluent's schema registry
//! REST API.
//!
//! Invariant: only a registry's own answer means that a schema is absent.
//! A 404 from a wrong URL is an outage.

use crate::codec::{MAX_SCHEMA_BYTES, admit};
use crate::rules::RuleSet;
use application_core::Cause;
use application_core::catalog::registry::Rules;
use application_core::inbox::consume::chain;
use application_core::wire::{Reference, RegistrySchema, SchemaId, SchemaType};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use library_http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use library_http::{Client, Diagnosis, Request, Service, Step, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use secrecy::{ExposeSecret as _, SecretString};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::panic::RefUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(20);
/// The waits before a lookup is repeated, while a replica of the registry catches up.
const REPLICA_LAGS: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(1_500)];
const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
/// The length at which a registry's error message is cut.
const MAX_MESSAGE_CHARS: usize = 2_000;
/// The lowest of the registry's own error codes, which are an HTTP status and two more digits.
const FIRST_OWN_ERROR_CODE: u64 = 40_401;

/// A schema registry with Confluent's API.
#[derive(Clone)]
pub struct Registry {
    client: Client,
    base: String,
    ca: Option<String>,
    login: Option<Arc<dyn Fn() -> Result<RegistryLogin, String> + Send + Sync>>,
    /// Each is `SUBJECT/RULE`.
    ignored_rules: Vec<String>,
}

/// The credentials of a request.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum RegistryLogin {
    /// `user:password`.
    Basic(SecretString),
    /// A token.
    Bearer(SecretString),
}

/// Why a registry call failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RegistryError {
    /// The URL, CA or login is unusable or was refused.
    #[error("cannot use the schema registry: {0}")]
    Configuration(String),
    /// A later call may succeed.
    #[error("the schema registry is unavailable: {0}")]
    Unavailable(String),
    /// The subject, version or id does not exist.
    #[error("the schema registry does not have it: it was never registered, or was deleted")]
    NotFound,
    /// The schema is incompatible, invalid or too large.
    #[error("{0}")]
    Rejected(String),
}

/// The members of any answer about one schema.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Registered {
    id: Option<u32>,
    version: u32,
    schema: String,
    schema_type: Option<SchemaType>,
    references: Option<Vec<Link>>,
    subject: Option<String>,
    rule_set: Option<RuleSet>,
}

/// A reference as the API has it: the name under which it is imported, and where it is registered.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Link {
    name: String,
    subject: String,
    version: u32,
}

impl Registry {
    /// A client that trusts the PEM certificates in `ca`, or else the system's CAs.
    ///
    /// # Errors
    /// The URL or the certificates are invalid.
    pub fn new(url: &str, ca: Option<&str>) -> Result<Self, RegistryError> {
        let is_http =
            url.parse::<Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
        if !is_http || url.contains(['@', '?', '#']) {
            return Err(RegistryError::Configuration(
                "its URL must be http or https, without credentials or a query".to_owned(),
            ));
        }

        let client = ca.map_or_else(Client::from_environment, Client::trusting);
        Ok(Self {
            client: client.map_err(|error| RegistryError::Configuration(chain(&error)))?,
            base: url.trim_end_matches('/').to_owned(),
            ca: ca.map(str::to_owned),
            login: None,
            ignored_rules: Vec::new(),
        })
    }

    /// Presents a client certificate. `load` returns the PEM certificate chain and its unencrypted
    /// PEM private key. It is called again every minute, so that a renewed certificate needs no
    /// restart.
    ///
    /// # Errors
    /// `load` fails, or its result is invalid.
    pub fn with_client_certificate(
        mut self,
        load: impl Fn() -> Result<(String, SecretString), Cause> + Send + Sync + RefUnwindSafe + 'static,
    ) -> Result<Self, RegistryError> {
        let load = move || load().map(|(chain, key)| (chain, key.expose_secret().to_owned()));
        self.client = Client::presenting(self.ca.as_deref(), load)
            .map_err(|error| RegistryError::Configuration(chain(&error)))?;
        Ok(self)
    }

    /// Authenticates each request with the result of `login`, so that a rotated secret needs no
    /// restart.
    #[must_use]
    pub fn with_login(
        mut self,
        login: impl Fn() -> Result<RegistryLogin, String> + Send + Sync + 'static,
    ) -> Self {
        self.login = Some(Arc::new(login));
        self
    }

    /// Lets records be written without these rules, each of which is `SUBJECT/RULE`.
    #[must_use]
    pub fn ignoring_rules(mut self, rules: Vec<String>) -> Self {
        self.ignored_rules = rules;
        self
    }

    /// The rules of a subject's schema that a writer must not bypass.
    pub(crate) fn for_writing(&self, subject: &str, rules: &RuleSet) -> Rules {
        rules.for_writing(|name| self.ignored_rules.contains(&format!("{subject}/{name}")))
    }

    /// The id and rules of a schema under a subject.
    /// With `register`, an absent schema and its references are registered.
    #[doc(hidden)]
    pub(crate) async fn id_and_rules(
        &self,
        subject: &str,
        schema: &RegistrySchema,
        register: bool,
    ) -> Result<(u32, RuleSet), RegistryError> {
        let request_body = |text: &str, links: &[Link]| json!({ "schemaType": schema.schema_type, "schema": text, "references": links });
        let links_for = |links: &[Link], imports: &[String]| -> Vec<Link> {
            let find = |name: &String| links.iter().find(|link| link.name == *name).cloned();
            imports.iter().filter_map(find).collect()
        };

        // A schema names its references by version, so each reference is resolved before those
        // that import it.
        let mut links = Vec::new();
        let mut pending = Vec::from_iter(&schema.references);
        while !pending.is_empty() {
            let has_pending_import = |reference: &&Reference| {
                pending.iter().any(|other| reference.imports.contains(&other.name))
            };
            let next = pending.iter().position(|reference| !has_pending_import(reference));
            let reference = pending.remove(next.unwrap_or(0));
            let imports = links_for(&links, &reference.imports);

            let own_subject = reference
                .registered
                .as_ref()
                .map_or(&reference.name, |(own_subject, _)| own_subject);
            let qualified = in_context_of(subject, own_subject);

            // A reference that was copied from a registry keeps its version if that still fits.
            let version = match &reference.registered {
                Some((_, version))
                    if self.has_content(&qualified, *version, reference, &imports).await? =>
                {
                    *version
                }
                _ => {
                    let body = request_body(&reference.schema, &imports);
                    match self.look_up(&qualified, &body, register).await?.version {
                        // Many registries answer a registration with the id alone.
                        0 => {
                            let found = despite_lag(|| self.look_up(&qualified, &body, false));
                            found.await?.version
                        }
                        version => version,
                    }
                }
            };
            links.push(Link {
                name: reference.name.clone(),
                subject: own_subject.clone(),
                version,
            });
        }

        let body = request_body(&schema.schema, &links_for(&links, &schema.imports));
        let found = self.look_up(subject, &body, register).await?;
        let id = found
            .id
            .ok_or_else(|| RegistryError::Unavailable("its answer has no schema id".to_owned()))?;
        Ok((id, found.rule_set.unwrap_or_default()))
    }

    /// The latest version of a subject, with its references and rules.
    #[doc(hidden)]
    pub async fn latest(&self, subject: &str) -> Result<(RegistrySchema, Rules), RegistryError> {
        let (mut schema, rules) = self.fetch(&latest_path(subject)).await?;
        schema.subject = Some(subject.to_owned());
        Ok((schema, self.for_writing(subject, &rules)))
    }

    /// The rules of a subject's latest version. Unlike [`Self::latest`], this is one request.
    pub(crate) async fn latest_rule_set(&self, subject: &str) -> Result<RuleSet, RegistryError> {
        Ok(self.call(&latest_path(subject), None).await?.rule_set.unwrap_or_default())
    }

    /// The schema that an id names, with its references and rules. A number is unique only within a
    /// context, which the registry finds from `subject`.
    #[doc(hidden)]
    pub async fn by_id(
        &self,
        id: SchemaId,
        subject: Option<&str>,
    ) -> Result<(RegistrySchema, RuleSet), RegistryError> {
        let path = match (id, subject) {
            (SchemaId::Number(number), None) => format!("/schemas/ids/{number}"),
            (SchemaId::Number(number), Some(subject)) => {
                let subject = utf8_percent_encode(subject, ESCAPED);
                format!("/schemas/ids/{number}?subject={subject}")
            }
            (SchemaId::Guid(guid), _) => format!("/schemas/guids/{}", uuid::Uuid::from_bytes(guid)),
        };
        self.fetch(&path).await
    }

    /// Whether `version` of `subject` has this reference's content.
    /// The number may have come from another registry.
    async fn has_content(
        &self,
        subject: &str,
        version: u32,
        reference: &Reference,
        imports: &[Link],
    ) -> Result<bool, RegistryError> {
        match self.version(subject, version).await {
            Ok(found) => {
                Ok(found.schema == reference.schema
                    && found.references.unwrap_or_default() == imports)
            }
            Err(RegistryError::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn version(&self, subject: &str, version: u32) -> Result<Registered, RegistryError> {
        let path = format!("{}/versions/{version}?deleted=true", subject_path(subject));
        self.call(&path, None).await
    }

    /// Finds a schema under a subject. With `register`, an absent one is registered.
    async fn look_up(
        &self,
        subject: &str,
        body: &Value,
        register: bool,
    ) -> Result<Registered, RegistryError> {
        let path = subject_path(subject);
        match self.call(&path, Some(body)).await {
            Err(RegistryError::NotFound) if register => {
                // The registration's answer is used, because it has the rules that the registry
                // added, and a second lookup might reach a replica that lacks the schema.
                self.call(&format!("{path}/versions"), Some(body)).await
            }
            found => found,
        }
    }

    /// Reads a schema and all of its references. `admit` enforces the size limits on the way.
    async fn fetch(&self, path: &str) -> Result<(RegistrySchema, RuleSet), RegistryError> {
        let names = |links: &[Link]| links.iter().map(|link| link.name.clone()).collect();
        let root = self.call(path, None).await?;
        let mut schema =
            RegistrySchema::new(root.schema_type.unwrap_or(SchemaType::Avro), root.schema);
        let mut pending = root.references.unwrap_or_default();
        schema.imports = names(&pending);

        while let Some(link) = pending.pop() {
            admit(&schema).map_err(|error| RegistryError::Rejected(error.into()))?;
            if schema.references.iter().all(|reference| reference.name != link.name) {
                let parent = root.subject.as_deref().unwrap_or_default();
                let subject = in_context_of(parent, &link.subject);
                let found = self.version(&subject, link.version).await?;
                let links = found.references.unwrap_or_default();
                let mut reference = Reference::new(link.name, found.schema, names(&links));
                reference.registered = Some((link.subject, link.version));
                schema.references.push(reference);
                pending.extend(links);
            }
        }
        Ok((schema, root.rule_set.unwrap_or_default()))
    }

    /// Sends a request about one schema, and classifies the answer.
    async fn call(&self, path: &str, body: Option<&Value>) -> Result<Registered, RegistryError> {
        let (status, answer) = self.send(path, body).await?;
        let message: String = answer["message"]
            .as_str()
            .unwrap_or_default()
            .chars()
            .filter(|letter| !letter.is_control())
            .take(MAX_MESSAGE_CHARS)
            .collect();

        let has_own_code =
            answer["error_code"].as_u64().is_some_and(|code| code >= FIRST_OWN_ERROR_CODE);
        let not_a_registry = || {
            RegistryError::Unavailable(format!(
                "its answer with status {status} is not a registry's: {}",
                self.diagnosis(Step::Protocol)
            ))
        };

        Err(match status {
            200 if answer.get("id").or(answer.get("schema")).is_some() => {
                return serde_json::from_value(answer).map_err(|_| not_a_registry());
            }
            401 | 403 => RegistryError::Configuration(format!(
                "it refused the login with status {status}: {}",
                self.diagnosis(Step::Login)
            )),
            404 if has_own_code || self.lists_subjects().await? => RegistryError::NotFound,
            200 | 404 => not_a_registry(),
            409 => RegistryError::Rejected(format!(
                "the schema is incompatible with an earlier version: {message}"
            )),
            422 => RegistryError::Rejected(format!(
                "the schema registry rejected the schema: {message}"
            )),
            _ => RegistryError::Unavailable(format!("status {status} {message}")),
        })
    }

    /// Whether the URL answers like a registry, which gives a 404 without its own code a meaning.
    async fn lists_subjects(&self) -> Result<bool, RegistryError> {
        let (_, answer) = self.send("/subjects?limit=1", None).await?;
        Ok(answer.is_array())
    }

    fn diagnosis(&self, step: Step) -> Diagnosis {
        library_http::diagnosis(Service::Registry, step, &self.base.parse().unwrap_or_default(), "")
    }

    /// Returns the status, and the body or null.
    async fn send(&self, path: &str, body: Option<&Value>) -> Result<(u16, Value), RegistryError> {
        let mut request = Request::builder()
            .method(if body.is_some() { "POST" } else { "GET" })
            .uri(format!("{}{path}", self.base))
            .extension(library_http::Idempotent)
            .header(ACCEPT, format!("{MEDIA_TYPE}, application/json"))
            .header(CONTENT_TYPE, MEDIA_TYPE);
        if let Some(login) = &self.login {
            request = request
                .header(AUTHORIZATION, login().map_err(RegistryError::Configuration)?.header()?);
        }

        let request = request
            .body(body.map(Value::to_string).unwrap_or_default())
            .map_err(|error| RegistryError::Configuration(error.to_string()))?;

        let url = request.uri().clone();
        let response =
            self.client.fetch(request, 4 * MAX_SCHEMA_BYTES, TIMEOUT).await.map_err(|error| {
                match error {
                    library_http::Error::TooLarge(_) => RegistryError::Rejected(format!(
                        "the schema exceeds the limit of {MAX_SCHEMA_BYTES} bytes"
                    )),
                    _ => RegistryError::Unavailable(
                        error.diagnose(Service::Registry, &url).to_string(),
                    ),
                }
            })?;

        Ok((
            response.status().as_u16(),
            serde_json::from_slice(response.body()).unwrap_or_default(),
        ))
    }
}

impl RegistryLogin {
    fn header(&self) -> Result<HeaderValue, RegistryError> {
        let invalid = |reason: &str| RegistryError::Configuration(reason.to_owned());
        let text = match self {
            Self::Basic(pair) if !pair.expose_secret().contains(':') => {
                return Err(invalid("its Basic login must be `user:password`"));
            }
            Self::Basic(pair) => format!("Basic {}", STANDARD.encode(pair.expose_secret())),
            Self::Bearer(token) => format!("Bearer {}", token.expose_secret()),
        };
        let mut header = HeaderValue::try_from(text)
            .map_err(|_| invalid("its token has a control character"))?;
        header.set_sensitive(true);
        Ok(header)
    }
}

/// Repeats a lookup of something new that is not found, because a replica of the registry may not
/// have it yet.
pub(crate) async fn despite_lag<T, F: Future<Output = Result<T, RegistryError>>>(
    look_up: impl Fn() -> F,
) -> Result<T, RegistryError> {
    for lag in REPLICA_LAGS {
        match look_up().await {
            Err(RegistryError::NotFound) => {}
            found => return found,
        }
        #[expect(clippy::disallowed_methods, reason = "this adapter has no timer port")]
        tokio::time::sleep(lag).await;
    }
    look_up().await
}

fn subject_path(subject: &str) -> String {
    format!("/subjects/{}", utf8_percent_encode(subject, ESCAPED))
}

fn latest_path(subject: &str) -> String {
    format!("{}/versions/latest", subject_path(subject))
}

/// A reference's subject belongs to its parent's context, as in `:.payments:orders-value`, unless
/// it names its own.
fn in_context_of(parent: &str, subject: &str) -> String {
    match parent.strip_prefix(":.").and_then(|rest| rest.split_once(':')) {
        Some((context, _)) if !subject.starts_with(":.") => format!(":.{context}:{subject}"),
        _ => subject.to_owned(),
    }
}
