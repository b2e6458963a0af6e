//! Creates a store from a connection URL.
//!
//! Invariant: no error or warning shows the URL, which holds a password.

use crate::connection::parse;
use crate::{PostgresStore, UrlError};
use application_core::Cause;
use application_core::store::StoreError;
use sqlx::Connection as _;

/// What a connection must ensure, whatever its URL says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsPolicy {
    /// Nothing: `sslmode` means what it does in libpq.
    Optional,
    /// Only Unix sockets and loopback addresses may omit TLS, `sslmode` defaults to `verify-full`,
    /// and a `sslrootcert` file must exist.
    Encrypted,
    /// Also, every mode that requires TLS verifies the server.
    Verified,
}

/// `true` is [`TlsPolicy::Verified`], and `false` is [`TlsPolicy::Optional`].
impl From<bool> for TlsPolicy {
    fn from(protected: bool) -> Self {
        if protected { Self::Verified } else { Self::Optional }
    }
}

impl PostgresStore {
    /// Creates a store for a URL. Connections are opened on demand.
    pub fn at(url: &str, policy: impl Into<TlsPolicy>, connections: u32) -> Result<Self, UrlError> {
        Ok(Self::with_hosts(parse(url, policy.into())?, connections, Self::DEADLINE))
    }

    /// One message for each parameter of the current URL that is not honoured as written.
    /// They contain no values.
    pub fn url_warnings(&self) -> Vec<String> {
        self.pool.hosts().warnings.clone()
    }

    /// The PEM client certificate that a new connection would present.
    #[doc(hidden)]
    pub fn client_certificate(&self) -> Option<String> {
        super::tls::Tls::from_options(&self.pool.hosts().endpoints[0].options).client_certificate()
    }

    /// That certificate's PEM key.
    #[doc(hidden)]
    pub fn client_key(&self) -> Option<String> {
        super::tls::Tls::from_options(&self.pool.hosts().endpoints[0].options).client_key()
    }

    /// The database's name.
    pub fn database(&self) -> String {
        let hosts = self.pool.hosts();
        let options = &hosts.endpoints[0].options;
        options.get_database().unwrap_or("postgres").to_owned()
    }

    /// The outbox's unique id, which distinguishes databases with the same name and survives moving
    /// the database.
    pub async fn store_id(&self) -> Result<String, StoreError> {
        let id = "SELECT left(store_id::text, 8) AS id FROM countersign.outbox_gate";
        Ok(self.run_query(|| sqlx::query(id)).await?.scalar()?)
    }

    /// Tests the connection and credentials of a URL.
    ///
    /// # Errors
    /// The cause of the failure, which does not contain the URL.
    pub async fn try_out(url: &str, policy: TlsPolicy) -> Result<(), Cause> {
        let (_, connection) = parse(url, policy)?.connect(Self::DEADLINE).await?;
        Ok(connection.close().await?)
    }

    /// Switches to another URL, for example after a password rotation.
    /// Open transactions finish on their connections.
    ///
    /// # Errors
    /// [`UrlError`]; the current URL stays in use.
    pub fn renew(&self, url: &str, policy: TlsPolicy) -> Result<(), UrlError> {
        self.pool.set_hosts(parse(url, policy)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sqlx::postgres::PgSslMode;

    #[test]
    fn parses_host_lists() {
        for (url, expected) in [
            ("u:p,q@a:1,b:2,[::1]:3/x", "a:1 b:2 [::1]:3"),
            ("u@a,[::1]/x?port=7", "a:7 [::1]:7"),
            ("u:p@/x?host=a,b&port=1,2", "a:1 b:2"),
            ("u@a:1/x?host=/cloudsql/p:r:i", "/cloudsql/p:r:i/.s.PGSQL.1"),
            ("%2Frun%2Fpg:1,b:2", "/run/pg/.s.PGSQL.1 b:2"),
            ("a:1,b:2?hostaddr=,127.0.0.2", "a:1 127.0.0.2:2"),
            (":1?hostaddr=127.0.0.1,::1", "127.0.0.1:1 [::1]:1"),
            ("u:p@ss@a:1\n", "a:1"),
        ] {
            let hosts = parse(&format!("postgresql://{url}"), TlsPolicy::Optional).expect(url);
            let found: Vec<_> = hosts.endpoints.iter().map(ToString::to_string).collect();
            assert_eq!(found.join(" "), expected);
        }

        for url in [
            "a,b?port=1,2,3",
            "a,b?hostaddr=::1",
            "a?hostaddr=b",
            "a:1,b:65536",
            "[::1",
            "a?sslmode=on",
        ] {
            let error = parse(&format!("postgres://{url}"), TlsPolicy::Optional).err();
            assert_eq!(error, Some(UrlError::Malformed), "{url}");
        }
    }

    #[test]
    fn accepts_the_urls_of_frameworks_with_their_tls_setting() {
        for (scheme, query, mode) in [
            ("postgresql+psycopg", "", PgSslMode::VerifyFull),
            ("postgres+psycopg_async", "sslmode=require", PgSslMode::VerifyFull),
            ("postgresql+asyncpg", "ssl=verify-ca&sslrootcert=ca", PgSslMode::VerifyCa),
            ("jdbc:postgresql", "ssl=true", PgSslMode::VerifyFull),
            ("postgis", "", PgSslMode::VerifyFull),
        ] {
            let url = format!("{scheme}://db:7/shop?user=u&password=p&{query}");
            let hosts = parse(&url, TlsPolicy::Verified).expect(&url);
            let options = &hosts.endpoints[0].options;
            assert_eq!(hosts.endpoints[0].to_string(), "db:7");
            assert_eq!(options.get_database(), Some("shop"));
            assert_eq!(options.get_ssl_mode() as u8, mode as u8, "{url}");
            assert!(hosts.warnings.is_empty(), "{url}");
        }

        for (url, error) in [
            ("postgresql+asyncpg://db/x?ssl=disable", UrlError::Unprotected),
            ("postgresql+asyncpg://db/x?ssl=on", UrlError::Malformed),
            ("mysql+pymysql://db/x", UrlError::Malformed),
            ("postgresql+a b://db/x", UrlError::Malformed),
        ] {
            assert_eq!(parse(url, TlsPolicy::Verified).err(), Some(error), "{url}");
        }
    }

    #[test]
    fn production_allows_plaintext_only_if_every_host_is_local() {
        let error =
            |url| parse(&format!("postgres://{url}sslmode=disable"), TlsPolicy::Verified).err();
        for url in ["localhost?", "127.0.0.2,[::1]?", "?host=/run/pg&", "db?hostaddr=::1&"] {
            assert_eq!(error(url), None, "{url}");
        }

        for url in [
            "localhost,db?",
            "localhost?host=db&",
            "localhost.example?",
            "localhost?hostaddr=192.0.2.1&",
            "?host=/run/pg&hostaddr=192.0.2.1&",
        ] {
            assert_eq!(error(url), Some(UrlError::Unprotected), "{url}");
        }
    }

    #[test]
    fn refuses_a_demand_for_protection_that_the_connection_would_lack() {
        let error = |url| parse(&format!("postgres://{url}"), TlsPolicy::Optional).err();
        for (url, name) in [
            ("db?gssencmode=require", "gssencmode"),
            ("db?gssencmode=require&sslmode=require", "gssencmode"),
            ("localhost,db?gssencmode=require", "gssencmode"),
            ("?host=/tmp&requirepeer=postgres", "requirepeer"),
            ("db?sslmode=verify-full&sslcrldir=/crls", "sslcrldir"),
        ] {
            let message = error(url).expect(url).to_string();
            assert!(message.contains(name), "{url}: {message}");
        }

        // Each of these is as well protected as with libpq.
        for url in [
            "db?gssencmode=prefer",
            "db?gssencmode=require&sslmode=verify-full",
            "localhost?gssencmode=require",
            "db?requirepeer=postgres",
            "?host=/tmp&requirepeer=",
            "db?sslmode=require&sslcrldir=/crls",
        ] {
            assert_eq!(error(url), None, "{url}");
        }
    }

    #[test]
    fn the_older_demands_for_tls_raise_the_mode_and_never_lower_it() {
        for (query, policy, mode) in [
            ("ssl=true", TlsPolicy::Optional, PgSslMode::Require),
            ("requiressl=1", TlsPolicy::Optional, PgSslMode::Require),
            ("requiressl=0", TlsPolicy::Optional, PgSslMode::Prefer),
            ("ssl=true&sslmode=disable", TlsPolicy::Optional, PgSslMode::Disable),
            ("ssl=true", TlsPolicy::Encrypted, PgSslMode::VerifyFull),
        ] {
            let hosts = parse(&format!("postgres://db?{query}"), policy).expect(query);
            assert_eq!(hosts.endpoints[0].options.get_ssl_mode() as u8, mode as u8, "{query}");
        }
    }

    #[test]
    fn warns_by_name_without_showing_secrets() {
        for (query, name) in [
            ("sslmode=verify-full&gssencmode=require", "gssencmode"),
            ("schema=hunter2&pgbouncer=true", "schema"),
            ("sslpassword=hunter2", "sslpassword"),
            ("password=a&hunter2=b", "number 2"),
            ("password=hunter2&password=hunter2", "password"),
            ("target_session_attrs=standby", "target_session_attrs"),
            ("connect_timeout=0", "connect_timeout"),
            ("sslmode=allow", "sslmode"),
            ("sslmode=require&sslrootcert=system", "sslmode"),
            ("sslmode=require&host=/run/pg,b", "sslmode"),
            ("sslmode=require&sslrootcert=/hunter2", "sslrootcert"),
            ("sslmode=prefer&sslrootcert=/", "sslrootcert"),
            ("sslmode=verify-full&sslcrl=/hunter2", "sslcrl"),
            ("sslmode=disable&sslkey=hunter2", "sslkey"),
        ] {
            let store = PostgresStore::at(
                &format!("postgres://u:hunter2@a,b/x?{query}"),
                TlsPolicy::Optional,
                1,
            );
            let warnings = store.expect(query).url_warnings();
            let [warning] = &warnings[..] else { panic!("{query}: {warnings:?}") };
            assert!(warning.starts_with(&format!("URL parameter {name} ")), "{warning}");
            assert!(!warning.contains("hunter2"), "{warning}");
        }
    }

    #[test]
    fn production_needs_tls_for_every_remote_host() {
        use PgSslMode::{VerifyCa, VerifyFull};

        for hosts in ["db", "db:5433,standby", "192.0.2.1", "localhost,db", "db,localhost"] {
            let modes = |query: &str| -> Result<Vec<u8>, UrlError> {
                let parsed =
                    parse(&format!("postgres://u:p@{hosts}/x{query}"), TlsPolicy::Verified)?;
                Ok(parsed.endpoints.iter().map(|host| host.options.get_ssl_mode() as u8).collect())
            };

            for (query, mode) in [
                ("", VerifyFull),
                ("?sslmode=verify-full", VerifyFull),
                ("?sslmode=verify-ca", VerifyFull),
                ("?sslmode=require", VerifyFull),
                ("?sslmode=verify-ca&sslrootcert=ca", VerifyCa),
                ("?sslmode=require&sslrootcert=ca", VerifyCa),
            ] {
                let expected = vec![mode as u8; hosts.split(',').count()];
                assert_eq!(modes(query), Ok(expected), "{hosts}{query}");
            }

            for optional in ["disable", "allow", "prefer"] {
                let query = format!("?sslmode={optional}");
                assert_eq!(modes(&query), Err(UrlError::Unprotected), "{hosts}{query}");
                assert!(
                    parse(&format!("postgres://u:p@{hosts}/x{query}"), TlsPolicy::Optional).is_ok()
                );
            }
        }
    }

    #[test]
    fn rejects_a_malformed_url() {
        for bad in ["", "db", "mysql://u:hunter2@db/x", "postgres://u:hunter2@db:port/x"] {
            assert_eq!(parse(bad, TlsPolicy::Optional).err(), Some(UrlError::Malformed), "{bad}");
        }
    }
}
