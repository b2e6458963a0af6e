//! The `[operators]` table: the API's address, the token issuer, and the permissions of each role.
//!
//! Invariant: every request needs a token. Only development may omit the issuer.

use super::Secret;
use super::keys;
use super::values::{Validation, Values};
use application_core::operator::{Reach, Role};
use domain_core::identity::{LogicalDestinationId, TenantId, TenantScope};
use domain_core::permission::Permission;
use inbound_operator_http::{Authenticator, Issuer, KeySource, SignIn, SsoClient};
use std::net::SocketAddr;
use std::path::Path;
use url::Url;

/// The settings of the operator API and console.
#[derive(Debug, Clone)]
pub struct Operators {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The issuer of access tokens. Without one, in development, a token is generated at startup.
    pub issuer: Option<Issuer>,
}

/// The keys of `[operators]` that describe how people sign in to the console.
#[derive(Debug, Clone)]
pub(crate) struct SignInSettings {
    /// `operators.keys` as it was written.
    pub(super) token_keys: Option<String>,
    name_claim: Option<String>,
    person_claim: Option<String>,
    token_header: Option<String>,
    /// The deployment's name, which the console shows.
    pub(super) environment_name: Option<String>,
    sso: Option<Sso>,
}

/// The `[operators.sso]` table.
#[derive(Debug, Clone)]
struct Sso {
    client_id: String,
    client_secret: Option<Secret>,
    redirect_url: Url,
    scopes: Vec<String>,
}

impl SignInSettings {
    pub(super) fn of(values: Values<'_>) -> Self {
        let text = |key| values.find(key).map(str::to_owned);
        Self {
            token_keys: text(keys::OPERATORS_KEYS),
            name_claim: text(keys::OPERATORS_NAME_CLAIM),
            person_claim: text(keys::OPERATORS_PERSON_CLAIM),
            token_header: text(keys::OPERATORS_TOKEN_HEADER),
            environment_name: text(keys::OPERATORS_ENVIRONMENT_NAME),
            sso: Sso::of(values),
        }
    }
}

impl Sso {
    fn of(values: Values<'_>) -> Option<Self> {
        Some(Self {
            client_id: values.find(keys::OPERATORS_SSO_CLIENT_ID)?.to_owned(),
            client_secret: values.find(keys::OPERATORS_SSO_CLIENT_SECRET).cloned(),
            redirect_url: Url::parse(values.find(keys::OPERATORS_SSO_REDIRECT_URL)?).ok()?,
            scopes: values.list(keys::OPERATORS_SSO_SCOPES).to_vec(),
        })
    }

    fn into_client(self) -> SsoClient {
        let secret = self
            .client_secret
            .map(|secret| Box::new(move || secret.read().map_err(|error| error.to_string())) as _);
        SsoClient {
            id: self.client_id,
            secret,
            redirect_url: self.redirect_url,
            scopes: self.scopes,
        }
    }
}

/// `None` if the API is disabled.
pub(super) fn of(values: Values<'_>, directory: &Path) -> Option<Operators> {
    let listen = values.find(keys::OPERATORS_LISTEN)?;
    let issuer = values.find(keys::OPERATORS_ISSUER).zip(values.find(keys::OPERATORS_KEYS));
    let issuer = issuer.map(|(name, key_set)| Issuer {
        name: name.to_owned(),
        audience: values.get(keys::OPERATORS_AUDIENCE).to_owned(),
        roles_claim: values.get(keys::OPERATORS_ROLES_CLAIM).to_owned(),
        keys: match key_set {
            url if url.starts_with("https://") => KeySource::Url(url.to_owned()),
            path => KeySource::File(directory.join(path)),
        },
        roles: values
            .each(keys::ROLE_PERMISSIONS)
            .map(|(name, _)| (name.to_owned(), role(values, name)))
            .collect(),
    });
    Some(Operators { listen, issuer })
}

/// Checks the keys of the table together.
pub(super) fn check(validation: &mut Validation<'_>) {
    let values = validation.values;
    let pair = [keys::OPERATORS_ISSUER, keys::OPERATORS_KEYS];
    let are_set = pair.map(|key| values.find(key).is_some());
    validation.require_together(pair.map(|key| key.name), are_set);

    if let Some(listen) = values.find(keys::OPERATORS_LISTEN)
        && validation.is_production()
    {
        if !are_set.contains(&true) {
            validation.reject(
                keys::OPERATORS_ISSUER,
                "missing; in production, operators.listen requires a token issuer: \
                 set operators.issuer and operators.keys",
            );
        }

        if !listen.ip().is_loopback() {
            validation.reject(
                keys::OPERATORS_LISTEN,
                "must be a loopback address in production, because the endpoint has no TLS; \
                 put a TLS proxy in front of it",
            );
        }
    }

    check_sign_in(validation);
    check_sso(validation);
    for (role, permissions) in values.each(keys::ROLE_PERMISSIONS) {
        if permissions.iter().any(|name| Permission::from_name(name).is_none()) {
            let all: Vec<_> =
                Permission::ALL.iter().map(|permission| permission.as_str()).collect();
            validation.reject(
                keys::ROLE_PERMISSIONS.of(role),
                format!("unknown permission; each entry must be one of \"{}\"", all.join("\", \"")),
            );
        }
    }

    for (role, destinations) in values.each(keys::ROLE_DESTINATIONS) {
        if destinations
            .iter()
            .any(|destination| super::broker::topic(values, destination).is_none())
        {
            validation.reject(
                keys::ROLE_DESTINATIONS.of(role),
                "unknown destination; each entry must be one of the profile's destinations",
            );
        }
    }

    for (role, tenants) in values.each(keys::ROLE_TENANTS) {
        if let Some(error) =
            tenants.iter().find_map(|tenant| TenantId::parse(tenant.as_str()).err())
        {
            validation.reject(keys::ROLE_TENANTS.of(role), error);
        }
    }
}

fn check_sign_in(validation: &mut Validation<'_>) {
    let values = validation.values;
    for key in [
        keys::OPERATORS_NAME_CLAIM,
        keys::OPERATORS_PERSON_CLAIM,
        keys::OPERATORS_TOKEN_HEADER,
        keys::OPERATORS_SSO_CLIENT_ID,
    ] {
        if values.is_written(key) && !values.is_written(keys::OPERATORS_ISSUER) {
            validation.reject(
                key,
                "has no effect without a token issuer; set operators.issuer and operators.keys",
            );
        }
    }

    let is_header =
        |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if values.find(keys::OPERATORS_TOKEN_HEADER).is_some_and(|name| !is_header(name)) {
        validation.reject(
            keys::OPERATORS_TOKEN_HEADER,
            "must be a header name, such as \"Authorization\" or \"X-Forwarded-Access-Token\"",
        );
    }
}

fn check_sso(validation: &mut Validation<'_>) {
    let values = validation.values;
    if values.written_in("operators.sso").next().is_none() {
        return;
    }

    for key in [keys::OPERATORS_SSO_CLIENT_ID, keys::OPERATORS_SSO_REDIRECT_URL] {
        if !values.is_written(key) {
            validation.reject(key, "missing; single sign-on requires it");
        }
    }

    // Returns `None` unless the URL is protected in transit, and has no query or fragment.
    let allows_local_http = !validation.is_production();
    let parse = |text: &str| {
        let url = Url::parse(text).ok()?;
        let is_local = matches!(url.host_str()?, "localhost" | "127.0.0.1" | "[::1]");
        let is_private =
            url.scheme() == "https" || (url.scheme() == "http" && allows_local_http && is_local);
        (is_private && url.query().is_none() && url.fragment().is_none()).then_some(url)
    };

    if values.find(keys::OPERATORS_ISSUER).is_some_and(|issuer| parse(issuer).is_none()) {
        validation.reject(
            keys::OPERATORS_ISSUER,
            "must be an https URL for single sign-on (in development, also http on localhost)",
        );
    }

    if let Some(text) = values.find(keys::OPERATORS_SSO_REDIRECT_URL)
        && parse(text).is_none_or(|url| url.path() != "/console/callback")
    {
        validation.reject(
            keys::OPERATORS_SSO_REDIRECT_URL,
            "must have the form \"https://HOST/console/callback\" (in development, \
             also http on localhost)",
        );
    }
}

/// A role reaches all destinations and tenants unless it lists some.
fn role(values: Values<'_>, name: &str) -> Role {
    let permissions = values.get(keys::ROLE_PERMISSIONS.of(name)).iter();
    Role {
        permissions: permissions.filter_map(|name| Permission::from_name(name)).collect(),
        destinations: values.find(keys::ROLE_DESTINATIONS.of(name)).map_or(Reach::All, |names| {
            let ids =
                names.iter().filter_map(|name| LogicalDestinationId::parse(name.as_str()).ok());
            Reach::Only(ids.collect())
        }),
        tenants: values.find(keys::ROLE_TENANTS.of(name)).map_or(Reach::All, |names| {
            let ids = names.iter().filter_map(|name| TenantId::parse(name.as_str()).ok());
            Reach::Only(ids.map(|id| TenantScope::of(&id)).collect())
        }),
    }
}

impl SignInSettings {
    pub(super) fn authenticator(&self, issuer: Issuer) -> Authenticator {
        let sign_in = SignIn {
            name_claim: self.name_claim.clone(),
            token_header: self.token_header.clone(),
            sso: self.sso.clone().map(Sso::into_client),
        };
        let person_claim = self.person_claim.as_deref();
        Authenticator::with_sign_in(issuer, sign_in).with_person_claim(person_claim)
    }
}
