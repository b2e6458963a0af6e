//! The defaults that a URL takes from its process. Each test runs again in a child process, with
//! the variables that it needs.

use super::{apply, inbox, message, succeed};
use crate::test_db::{Login, run};
use outbound_persistence_postgres::{PostgresStore, TlsPolicy, UrlError};
use std::process::Command;

/// Runs the test function `name` again in a child process whose `PGHOSTADDR` is `hostaddr`. In that
/// child, it runs `test` instead.
fn with_hostaddr(name: &str, hostaddr: &str, test: impl FnOnce()) {
    if std::env::var("PGHOSTADDR").as_deref() == Ok(hostaddr) {
        return test();
    }

    // The fixtures connect with sqlx alone, so their URL has to override the variable.
    let mut server = url::Url::parse(&testkit::postgres::server()).expect("a URL");
    server.query_pairs_mut().append_pair("hostaddr", "127.0.0.1");

    let output = succeed(
        Command::new(std::env::current_exe().expect("the test binary"))
            .args(["--exact", &format!("connection::environment::{name}")])
            .env("COUNTERSIGN_TEST_POSTGRES_URL", server.as_str())
            .env("PGHOSTADDR", hostaddr)
            .env_remove("PGUSER"),
    );
    assert!(output.contains("1 passed"), "{output}");
}

#[test]
fn the_urls_hosts_override_pghostaddr() {
    with_hostaddr("the_urls_hosts_override_pghostaddr", "127.0.0.2", || {
        run(async |test_db| {
            let options = test_db.options(Login::Consumer);
            let user = options.get_username();
            let database = options.get_database().expect("a database");
            let port = options.get_port();

            // The server listens only on 127.0.0.1, so applying an event, which needs a connection,
            // shows that the variable was not used.
            for hosts in ["127.0.0.1", "localhost", "127.0.0.3,localhost"] {
                for mode in ["disable", "prefer"] {
                    let url = format!(
                        "postgres://{user}:test@{hosts}/{database}?port={port}&sslmode={mode}"
                    );
                    let store = PostgresStore::at(&url, TlsPolicy::Verified, 1).expect(&url);
                    apply(&inbox(&store), "e-1").await.expect(&url);
                }
            }
        });
    });
}

/// The URLs are only parsed, so nothing connects to this address.
#[test]
fn production_checks_pghostaddr_if_the_url_has_no_host() {
    with_hostaddr("production_checks_pghostaddr_if_the_url_has_no_host", "192.0.2.1", || {
        let error = |url| PostgresStore::at(url, TlsPolicy::Verified, 1).err();

        assert_eq!(error("postgres:///shop?sslmode=disable"), Some(UrlError::Unprotected));
        assert_eq!(error("postgres://localhost/shop?sslmode=disable"), None);
    });
}

#[test]
fn the_default_user_is_the_systems() {
    with_hostaddr("the_default_user_is_the_systems", "127.0.0.1", || {
        run(async |test_db| {
            let port = test_db.options(Login::Owner).get_port();
            let url = format!("postgres:///postgres?port={port}&password=wrong");
            let error = PostgresStore::try_out(&url, TlsPolicy::Optional)
                .await
                .expect_err("a wrong password");

            let user = succeed(Command::new("id").arg("-un"));
            let error = message(&*error);
            assert!(error.contains(&format!("user \"{}\"", user.trim())), "{error}");
        });
    });
}
