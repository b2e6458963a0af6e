//! The errors of a connection URL. None shows the URL, which holds a password.

/// Why a URL cannot be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The text is not a valid PostgreSQL URL.
    #[error(
        "not a URL such as postgres://USER:PASSWORD@HOST:5432/DATABASE, without quotes; \
         check the ports, hostaddr and sslmode (disable, allow, prefer, require, \
         verify-ca or verify-full), give one port or one for each host, \
         and percent-encode special characters in the password"
    )]
    Malformed,
    /// The URL would allow a remote connection without TLS.
    #[error(
        "sslmode is weaker than \"require\", which production allows only for Unix sockets and loopback addresses; \
         remove sslmode to use \"verify-full\""
    )]
    Unprotected,
    /// `require_auth` is not a valid list of methods.
    #[error(
        "require_auth (or PGREQUIREAUTH) is invalid; list methods from password, md5, gss, sspi, \
         scram-sha-256, oauth and none, separated by commas, with ! before all of them or none"
    )]
    RequireAuth,
    /// `channel_binding` has an unknown value.
    #[error("channel_binding (or PGCHANNELBINDING) is invalid; use disable, prefer or require")]
    ChannelBinding,
    /// The URL requires channel binding of a remote host, and disables TLS.
    #[error(
        "channel_binding=require (or PGCHANNELBINDING) needs TLS, except on Unix sockets and \
         loopback addresses, but sslmode is disable; remove one of the two"
    )]
    Unbound,
    /// The URL requires GSSAPI encryption of a remote host, and TLS does not make up for it.
    #[error(
        "gssencmode=require cannot be met, because GSSAPI is not supported; add \
         sslmode=verify-full, which protects the connection as well, or remove the parameter"
    )]
    GssEncryption,
    /// The URL requires a check of the user behind a Unix socket.
    #[error(
        "requirepeer cannot be checked; keep the socket in a directory to which only the server \
         can write, such as /var/run/postgresql, and remove the parameter"
    )]
    RequirePeer,
    /// The URL requires a check against a directory of revocation lists.
    #[error(
        "sslcrldir is not supported; join its lists into one PEM file, and name that in sslcrl"
    )]
    RevocationDirectory,
}
