//! Enforces `require_auth` and `channel_binding=require`, because sqlx gives the password to any
//! server that asks for it. sqlx cannot bind a channel, so the server's certificate is verified in
//! place of that.
//!
//! Invariant: sqlx does not see a request for the password that the URL forbids.

use crate::UrlError;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The types of the server's messages that matter here.
const AUTHENTICATION: u8 = b'R';
const READY_FOR_QUERY: u8 = b'Z';

/// A way to log in that sqlx implements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Method {
    /// The server asks for nothing, as with `trust`, `peer` and `cert`.
    None,
    Password,
    Md5,
    Scram,
}

/// What a URL demands of a login.
#[derive(Clone, Default)]
pub(super) struct Requirements {
    /// The methods that `require_auth` excludes.
    forbidden: Vec<Method>,
    pub(super) channel_binding: bool,
}

/// Why the login was ended before the password was sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the server asked for {}, which require_auth (or PGREQUIREAUTH) forbids; check the host, \
         and the method in the server's pg_hba.conf, or add {} to the allowed methods",
        .0.request(),
        .0.name()
    )]
    Forbidden(Method),
    #[error(
        "the server asked for {}, which channel_binding=require (or PGCHANNELBINDING) forbids; \
         check the host, and use scram-sha-256 in the server's pg_hba.conf, or remove the parameter",
        .0.request()
    )]
    Unbound(Method),
}

impl Method {
    const ALL: [Self; 4] = [Self::None, Self::Password, Self::Md5, Self::Scram];

    /// libpq's other methods. A list may name them, but sqlx refuses a request for one.
    const UNIMPLEMENTED: [&str; 3] = ["gss", "sspi", "oauth"];

    /// The method that the body of an `Authentication` message starts. Other such messages
    /// continue an exchange, or end it.
    fn requested_by(body: &[u8]) -> Option<Self> {
        match u32::from_be_bytes(*body.first_chunk()?) {
            3 => Some(Self::Password),
            5 => Some(Self::Md5),
            // SASL, of which sqlx has only this mechanism.
            10 => Some(Self::Scram),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Password => "password",
            Self::Md5 => "md5",
            Self::Scram => "scram-sha-256",
        }
    }

    fn request(self) -> &'static str {
        match self {
            Self::None => "no password",
            Self::Password => "the password in clear text",
            Self::Md5 => "an MD5 hash of the password",
            Self::Scram => "a SCRAM exchange",
        }
    }
}

impl Requirements {
    /// Reads the values of the two parameters. An empty one demands nothing.
    pub(super) fn parse(require_auth: &str, channel_binding: &str) -> Result<Self, UrlError> {
        Ok(Self {
            forbidden: forbidden_by(require_auth).ok_or(UrlError::RequireAuth)?,
            channel_binding: match channel_binding {
                "" | "disable" | "prefer" => false,
                "require" => true,
                _ => return Err(UrlError::ChannelBinding),
            },
        })
    }

    /// Whether they can refuse a login.
    pub(super) fn restrict(&self) -> bool {
        self.channel_binding || !self.forbidden.is_empty()
    }

    /// Forwards the server's messages until it is ready for queries, or until one is refused. sqlx
    /// answers requests until then, also after `AuthenticationOk`, and checks SCRAM's proof itself.
    pub(super) async fn forward_login(
        &self,
        server: &mut (impl AsyncRead + Unpin),
        client: &mut (impl AsyncWrite + Unpin),
    ) -> io::Result<Result<(), Refusal>> {
        let mut was_asked = false;
        loop {
            // The length includes its own four bytes.
            let kind = server.read_u8().await?;
            let length = server.read_u32().await?;
            let mut body = Vec::new();
            server.take(length.saturating_sub(4).into()).read_to_end(&mut body).await?;

            let method = match kind {
                AUTHENTICATION => Method::requested_by(&body),
                READY_FOR_QUERY if !was_asked => Some(Method::None),
                _ => None,
            };
            if let Some(refusal) = method.and_then(|method| self.refusal(method)) {
                return Ok(Err(refusal));
            }
            was_asked |= method.is_some();

            client.write_all(&[&[kind][..], &length.to_be_bytes(), &body].concat()).await?;
            if kind == READY_FOR_QUERY {
                return Ok(Ok(()));
            }
        }
    }

    fn refusal(&self, method: Method) -> Option<Refusal> {
        match method {
            _ if self.forbidden.contains(&method) => Some(Refusal::Forbidden(method)),
            Method::Password | Method::Md5 if self.channel_binding => {
                Some(Refusal::Unbound(method))
            }
            _ => None,
        }
    }
}

/// The methods that a list excludes. It names the allowed ones, or else has `!` before every name.
fn forbidden_by(list: &str) -> Option<Vec<Method>> {
    if list.is_empty() {
        return Some(Vec::new());
    }

    let is_negated = list.starts_with('!');
    let prefix = if is_negated { "!" } else { "" };
    let names: Vec<_> =
        list.split(',').map(|name| name.strip_prefix(prefix)).collect::<Option<_>>()?;

    let known = [&Method::ALL.map(Method::name)[..], &Method::UNIMPLEMENTED].concat();
    let is_forbidden = |method: &Method| names.contains(&method.name()) == is_negated;
    let is_valid = names.iter().all(|name| known.contains(name));
    is_valid.then(|| Method::ALL.into_iter().filter(is_forbidden).collect())
}
