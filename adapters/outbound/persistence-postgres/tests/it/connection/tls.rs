//! The store accepts and rejects the same certificates as `psql`.

use super::server::{Server, psql};
use super::{apply, inbox, message, succeed};
use crate::test_db::migrate_and_publish;
use application_core::inbox::ports::Handler;
use conformance::suite::inbox::consumer;
use openssl::x509::X509;
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use sqlx::{Postgres, Transaction};
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::process::Command;
use std::sync::Arc;
use tokio::runtime::Builder;

/// A host, the rest of the query after `sslmode=`, and the expected outcome with a part of its
/// message.
type Case = (&'static str, &'static str, Result<(), &'static str>);

const UNTRUSTED: Result<(), &str> = Err("failed verification");
const UNVERIFIABLE: Result<(), &str> = Err("postgres.server-certificate = \"unverified\"");

/// Cases by server certificate. `certificates.sh` creates the files. `public-ca` is the only system
/// CA, and `bundle.crt` has both it and `private-ca`. The user `certified` needs a client
/// certificate.
#[rustfmt::skip]
const CASES: &[(&str, &[Case])] = &[
    // Issued by `public-ca` for `localhost`.
    ("public", &[
        ("localhost", "require&sslrootcert=private-ca.crt", UNTRUSTED),
        ("localhost", "verify-ca&sslrootcert=private-ca.crt", UNTRUSTED),
        ("localhost", "verify-full&sslrootcert=private-ca.crt", UNTRUSTED),
        ("127.0.0.1", "require&sslrootcert=public-ca.crt", Ok(())),
        ("127.0.0.1", "verify-ca&sslrootcert=public-ca.crt", Ok(())),
        ("127.0.0.1", "verify-full&sslrootcert=public-ca.crt", Err("IP address mismatch")),
        ("localhost", "verify-full&sslrootcert=bundle.crt", Ok(())),
        ("localhost", "verify-full&sslrootcert=system", Ok(())),
        ("127.0.0.1", "require&sslrootcert=system", UNTRUSTED),
        ("localhost", "verify-ca&sslrootcert=missing.crt", Err("cannot read the sslrootcert")),
        ("localhost", "require&sslrootcert=garbage.crt", Err("does not contain PEM")),
        ("localhost", "verify-ca&sslrootcert=public-ca.crt&sslcrl=empty.crl", Ok(())),
        ("localhost", "verify-ca&sslrootcert=public-ca.crt&sslcrl=revoked.crl", Err("revoked")),
        ("localhost", "require&sslrootcert=bundle.crt&user=certified&sslcert=client.crt&sslkey=client.key", Ok(())),
        ("localhost", "require&sslrootcert=bundle.crt&user=certified&sslcert=client.crt&sslkey=public.key", Err("does not match")),
        ("localhost", "require&sslrootcert=bundle.crt&user=certified", Err("client certificate")),
    ]),
    ("self-signed", &[
        ("localhost", "verify-full&sslrootcert=self-signed.crt", Ok(())),
        ("localhost", "verify-full&sslrootcert=system", UNTRUSTED),
        ("localhost", "verify-full", Err("sslrootcert")),
        ("localhost", "verify-ca", UNVERIFIABLE),
    ]),
    // `private-ca` has issued the rest. This one has only the common name 127.0.0.1.
    ("common-name", &[
        ("127.0.0.1", "verify-full&sslrootcert=private-ca.crt", Ok(())),
        ("localhost", "verify-full&sslrootcert=private-ca.crt", Err("hostname mismatch")),
    ]),
    // Only the common name `shop:orders`. Cloud SQL names an instance like this.
    ("instance", &[
        ("", "verify-full&sslrootcert=private-ca.crt&host=shop:orders&hostaddr=127.0.0.1", Ok(())),
        ("", "verify-full&sslrootcert=private-ca.crt&host=Shop:Orders&hostaddr=127.0.0.1", Ok(())),
        ("", "verify-full&sslrootcert=private-ca.crt&host=shop:other&hostaddr=127.0.0.1", Err("hostname mismatch")),
        ("", "verify-full&sslrootcert=public-ca.crt&host=shop:orders&hostaddr=127.0.0.1", UNTRUSTED),
    ]),
    // The same common name, which the alternative name `my_db.test` overrides.
    ("both", &[
        ("my_db.test", "verify-full&sslrootcert=private-ca.crt&hostaddr=127.0.0.1", Ok(())),
        ("", "verify-full&sslrootcert=private-ca.crt&host=shop:orders&hostaddr=127.0.0.1", Err("hostname mismatch")),
    ]),
    // Issued through an intermediate CA for `*.db.test` and 127.0.0.1. Its common name is
    // localhost.
    ("chained", &[
        ("db.test", "verify-full&sslrootcert=private-ca.crt&hostaddr=127.0.0.1", Err("hostname mismatch")),
        ("127.0.0.1", "verify-full&sslrootcert=private-ca.crt", Ok(())),
        ("127.0.0.1", "verify-ca&sslrootcert=intermediate.crt", UNTRUSTED),
        ("localhost", "verify-full&sslrootcert=private-ca.crt", Err("hostname mismatch")),
        ("a.db.test", "verify-full&sslrootcert=private-ca.crt&hostaddr=127.0.0.1", Ok(())),
        ("a.b.db.test", "verify-full&sslrootcert=private-ca.crt&hostaddr=127.0.0.1", Err("hostname mismatch")),
    ]),
];

/// The system CAs come from the environment, so the test runs again in a child process, in the
/// certificates' directory.
fn with_certificates(name: &str, test: impl Future<Output = ()>) {
    const CHILD: &str = "COUNTERSIGN_TEST_TLS_CHILD";
    if std::env::var_os(CHILD).is_some() {
        return tokio::runtime::Runtime::new().expect("a runtime").block_on(test);
    }

    // A download of PostgreSQL needs the real system CAs.
    drop(psql());
    let folder = tempfile::tempdir().expect("a folder");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/connection/certificates.sh");
    succeed(Command::new(script).current_dir(&folder));

    let output = succeed(
        Command::new(std::env::current_exe().expect("the test binary"))
            .args(["--exact", &format!("connection::tls::{name}")])
            .current_dir(&folder)
            .env(CHILD, "1")
            .env("HOME", folder.path())
            .env("SSL_CERT_FILE", folder.path().join("public-ca.crt"))
            .env_remove("SSL_CERT_DIR"),
    );
    assert!(output.contains("1 passed"), "{output}");
}

/// Restarts the server with a certificate. It then accepts only TLS.
async fn restart_with_certificate(server: &mut Server, certificate: &str) {
    let data = server.folder.join("data");
    let owner = fs::metadata(&data).expect("the data directory").uid();
    for (from, to) in [
        (format!("{certificate}.crt"), "server.crt"),
        (format!("{certificate}.key"), "server.key"),
        ("private-ca.crt".to_owned(), "clients.crt"),
    ] {
        fs::copy(from, data.join(to)).expect("copied");
        chown(data.join(to), Some(owner), None).expect("owned by the server");
    }

    fs::write(data.join("postgresql.auto.conf"), "ssl = on\nssl_ca_file = 'clients.crt'\n")
        .expect("written");
    let rules =
        "hostssl all certified 127.0.0.1/32 cert\nhostssl all all 127.0.0.1/32 scram-sha-256\n";
    fs::write(data.join("pg_hba.conf"), rules).expect("written");
    server.restart().await;
}

/// Asserts the case's outcome for every kind of connection, and returns the URL that it used.
async fn assert_outcome(server: &Server, case @ (host, query, expected): Case) -> String {
    let url = server
        .url(&format!("{host}:{}", server.port), &format!("connect_timeout=30&sslmode={query}"));
    let store = PostgresStore::at(&url, TlsPolicy::Verified, 1).expect("a URL");
    for (kind, error) in [
        ("renewal", PostgresStore::try_out(&url, TlsPolicy::Verified).await.err()),
        ("migrate", store.migrate().await.err().map(Into::into)),
        ("store", store.store_id().await.err().map(Into::into)),
        ("inbox", apply(&inbox(&store), "e-1").await.err().map(Into::into)),
    ] {
        match (expected, error.map(|error| message(&*error))) {
            (Ok(()), None) => {}
            (Err(part), Some(error)) if error.contains(part) => {}
            (_, error) => panic!("{kind}, {case:?}: {error:?}"),
        }
    }
    url
}

#[test]
fn trusts_the_same_certificates_as_psql() {
    with_certificates("trusts_the_same_certificates_as_psql", async {
        let mut server = Server::start("trust").await;
        migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;
        server.run("CREATE ROLE certified LOGIN SUPERUSER").await;
        assert_outcome(
            &server,
            ("localhost", "require&sslrootcert=bundle.crt", Err("does not support TLS")),
        )
        .await;

        for (certificate, cases) in CASES {
            restart_with_certificate(&mut server, certificate).await;
            for case in *cases {
                let url = assert_outcome(&server, *case).await;
                let output = psql().arg(url).output().expect("psql");
                let (_, _, expected) = case;
                assert_eq!(output.status.success(), expected.is_ok(), "{case:?}: {output:?}");
            }
        }

        // libpq refuses to try these; the store uses the system CAs.
        restart_with_certificate(&mut server, "public").await;
        for query in ["verify-full", "verify-ca", "require&sslrootcert=system"] {
            assert_outcome(&server, ("localhost", query, Ok(()))).await;
        }
    });
}

/// libpq accepts any certificate in each of these cases but `verify-ca`.
#[test]
fn production_verifies_the_server_unless_the_profile_says_otherwise() {
    const MISSING_CA: &str = "require&sslrootcert=missing.crt";

    with_certificates("production_verifies_the_server_unless_the_profile_says_otherwise", async {
        let mut server = Server::start("production").await;
        migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;

        restart_with_certificate(&mut server, "public").await;
        for case in [
            ("localhost", "require", Ok(())),
            ("127.0.0.1", "require", UNVERIFIABLE),
            ("127.0.0.1", "verify-ca", UNVERIFIABLE),
            ("localhost", MISSING_CA, Err("cannot read the sslrootcert")),
        ] {
            assert_outcome(&server, case).await;
        }

        restart_with_certificate(&mut server, "self-signed").await;
        for query in ["require", "require&channel_binding=require"] {
            assert_outcome(&server, ("localhost", query, UNVERIFIABLE)).await;
        }

        // A profile that allows an unverified server selects `TlsPolicy::Encrypted`.
        for (query, connects) in [("require", true), (MISSING_CA, false), ("verify-full", false)] {
            let url = server.url(&server.address(), &format!("connect_timeout=30&sslmode={query}"));
            let result = PostgresStore::try_out(&url, TlsPolicy::Encrypted).await;
            assert_eq!(result.is_ok(), connects, "{query}: {result:?}");
        }
    });
}

/// The resolver reads `127.1` as 127.0.0.1, but the store takes it for the name of another machine.
/// No certificate has that name.
#[test]
fn verifies_a_remote_server_in_place_of_channel_binding() {
    const REMEDY: Result<(), &str> = Err("in place of channel_binding=require");

    with_certificates("verifies_a_remote_server_in_place_of_channel_binding", async {
        let mut server = Server::start("binding").await;
        restart_with_certificate(&mut server, "self-signed").await;

        for (policy, host, query, expected) in [
            (TlsPolicy::Optional, "127.1", "", REMEDY),
            (TlsPolicy::Optional, "127.1", "sslmode=allow", REMEDY),
            (TlsPolicy::Optional, "127.1", "sslmode=prefer", REMEDY),
            (TlsPolicy::Optional, "127.1", "sslmode=require", REMEDY),
            (TlsPolicy::Encrypted, "127.1", "sslmode=require", REMEDY),
            (TlsPolicy::Optional, "127.1", "sslrootcert=private-ca.crt", REMEDY),
            (TlsPolicy::Optional, "127.1", "sslrootcert=missing.crt", Err("cannot read")),
            (TlsPolicy::Optional, "127.1", "sslmode=disable", Err("needs TLS")),
            (TlsPolicy::Optional, "127.1", "sslrootcert=self-signed.crt", Ok(())),
            (TlsPolicy::Optional, "127.1", "sslmode=require&sslrootcert=self-signed.crt", Ok(())),
            (TlsPolicy::Optional, "127.0.0.1", "sslmode=require", Ok(())),
            (TlsPolicy::Encrypted, "localhost", "sslmode=require", Ok(())),
        ] {
            let query = format!("connect_timeout=30&channel_binding=require&{query}");
            let url = server.url(&format!("{host}:{}", server.port), &query);
            let error = PostgresStore::try_out(&url, policy).await.err();
            match (expected, error.map(|error| message(&*error))) {
                (Ok(()), None) => {}
                (Err(part), Some(error)) if error.contains(part) => {}
                (_, error) => panic!("{policy:?}, {host}, {query}: {error:?}"),
            }
        }

        // A public CA signs for anyone, so its certificate must also have the host's name.
        restart_with_certificate(&mut server, "public").await;
        let query = "connect_timeout=30&channel_binding=require&sslmode=verify-ca";
        let url = server.url(&format!("127.1:{}", server.port), query);
        let error = PostgresStore::try_out(&url, TlsPolicy::Optional).await.expect_err(query);
        assert!(message(&*error).contains("hostname mismatch"), "{error}");
    });
}

#[test]
fn matches_the_same_names_as_psql() {
    const HOSTS: &str = "db db. db.test DB.Test. a.db.test a.db.test. ab.db.test a.b.db.test psc.test. a.psc.test \
                         a.psc.test. a.b.psc.test. 127.0.0.1 ::1 0:0:0:0:0:0:0:1";

    with_certificates("matches_the_same_names_as_psql", async {
        let mut server = Server::start("names").await;
        let mut differences = Vec::new();
        // The names of the first two certificates end with a dot, and `odd` has unusual wildcards.
        for certificate in ["dotted", "dotted-common-name", "odd", "chained"] {
            restart_with_certificate(&mut server, certificate).await;
            let url = |host: &str| {
                let query = "connect_timeout=30&sslmode=verify-full&sslrootcert=private-ca.crt&hostaddr=127.0.0.1";
                server.url(&format!(":{}", server.port), &format!("{query}&host={host}"))
            };
            let psql_accepts =
                |host: &str| psql().arg(url(host)).output().expect("psql").status.success();

            let mut accepted = 0;
            for host in HOSTS.split(' ') {
                // A final dot that only the host has is the one intended difference.
                let expected =
                    psql_accepts(host) || host.strip_suffix('.').is_some_and(psql_accepts);
                accepted += usize::from(expected);
                if PostgresStore::try_out(&url(host), TlsPolicy::Verified).await.is_ok() != expected
                {
                    differences.push((certificate, host, expected));
                }
            }
            assert!(accepted > 0, "{certificate}");
        }
        assert_eq!(differences, []);
    });
}

/// The store is built from sqlx options, as in the consumer library.
#[test]
fn verifies_each_connection_and_rereads_the_root_file() {
    with_certificates("verifies_each_connection_and_rereads_the_root_file", async {
        let mut server = Server::start("rotation").await;
        migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;
        restart_with_certificate(&mut server, "chained").await;
        fs::copy("private-ca.crt", "root.crt").expect("copied");
        let url = server.url(&server.address(), "sslmode=verify-ca&sslrootcert=root.crt");
        let store = PostgresStore::new(url.parse().expect("a URL"), 1);

        // Larger than every buffer on the way, in both directions.
        let echo: Handler<Transaction<'static, Postgres>> = Arc::new(|mut tx, _| {
            Box::pin(async {
                let sent = "0123456789".repeat(2_000_000);
                let received: String =
                    sqlx::query_scalar("SELECT $1").bind(&sent).fetch_one(&mut *tx).await?;
                assert!(received == sent);
                Ok(tx)
            })
        });
        let inbox = store.inbox(consumer("a"), echo, 1, 100);
        apply(&inbox, "e-1").await.expect("applied");

        restart_with_certificate(&mut server, "public").await;
        let error = message(&apply(&inbox, "e-2").await.expect_err("an untrusted server"));
        assert!(error.contains("failed verification against sslrootcert"), "{error}");

        // The first certificate lacks its final line break.
        let [old, new] =
            ["private-ca.crt", "public-ca.crt"].map(|ca| fs::read_to_string(ca).expect("a CA"));
        fs::write("root.crt", [old.trim_end(), &new].concat()).expect("written");
        apply(&inbox, "e-2").await.expect("applied");
    });
}

#[test]
fn new_connections_present_a_renewed_client_certificate() {
    with_certificates("new_connections_present_a_renewed_client_certificate", async {
        let mut server = Server::start("renewal").await;
        migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;
        server.run("CREATE ROLE certified LOGIN SUPERUSER").await;
        restart_with_certificate(&mut server, "public").await;
        let install = |name: &str| {
            fs::copy(format!("{name}.crt"), "current.crt").expect("copied");
            fs::copy(format!("{name}.key"), "current.key").expect("copied");
        };

        for mode in ["prefer", "require", "verify-ca", "verify-full"] {
            let login = "connect_timeout=30&user=certified&sslcert=current.crt&sslkey=current.key";
            let url = server
                .url(&format!("localhost:{}", server.port), &format!("{login}&sslmode={mode}"));

            // The server trusts this certificate, but it names another user.
            install("both");
            let store = PostgresStore::at(&url, TlsPolicy::Optional, 1).expect("a URL");
            let inbox = inbox(&store);
            let error = message(&store.store_id().await.expect_err(mode));
            assert!(error.contains("28000"), "{mode}: {error}");

            apply(&inbox, "e-1").await.expect_err(mode);
            store.platform().await.expect_err(mode);

            install("client");
            store.store_id().await.expect(mode);
            apply(&inbox, "e-1").await.expect(mode);
            store.platform().await.expect(mode);
        }
    });
}

#[test]
fn dials_the_hostaddr_of_an_applications_pool_and_verifies_its_host() {
    with_certificates("dials_the_hostaddr_of_an_applications_pool_and_verifies_its_host", async {
        let mut server = Server::start("hostaddr").await;
        migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;
        restart_with_certificate(&mut server, "chained").await;

        let connect_beside = async |host: &str| {
            let query = "sslmode=verify-full&sslrootcert=private-ca.crt&hostaddr=127.0.0.1";
            let url = server.url(&format!("{host}:{}", server.port), query);
            let pool = sqlx::PgPool::connect_lazy(&url).expect("a URL");
            PostgresStore::beside(&pool, 1, true).store_id().await
        };

        connect_beside("a.db.test").await.expect("connected");

        let error = message(&connect_beside("localhost").await.expect_err("another name"));
        assert!(error.contains("hostname mismatch"), "{error}");
    });
}

/// librdkafka leaves such an error on the thread that creates a client with a CA.
#[test]
fn ignores_other_libraries_openssl_errors() {
    with_certificates("ignores_other_libraries_openssl_errors", async {
        let mut server = Server::start("stale").await;
        migrate_and_publish(&PostgresStore::new(server.options(), 1)).await;
        restart_with_certificate(&mut server, "chained").await;

        let url = server.url(&server.address(), "sslmode=verify-ca&sslrootcert=private-ca.crt");
        let store = PostgresStore::new(url.parse().expect("a URL"), 1);
        let query: Handler<Transaction<'static, Postgres>> = Arc::new(|mut tx, _| {
            Box::pin(async {
                X509::from_pem(b"\n").expect_err("no certificate").put();
                sqlx::query("SELECT 1").execute(&mut *tx).await?;
                Ok(tx)
            })
        });

        let requests = async move {
            let inbox = store.inbox(consumer("a"), query, 1, 100);
            apply(&inbox, "e-1").await.expect("applied");
        };

        // The error queue belongs to a thread, so the connection has to run on the same one.
        let on_one_thread = || {
            let runtime = Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(requests);
        };
        tokio::task::spawn_blocking(on_one_thread).await.expect("the connection stays open");
    });
}
