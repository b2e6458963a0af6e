//! `require_auth` and `channel_binding=require` decide which requests for the password the store
//! answers. `tls.rs` tests the certificate that stands in for channel binding.

use super::server::{Server, psql};
use super::{apply, inbox, message, succeed};
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};
use std::process::Command;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

/// The methods of `pg_hba.conf`. Each is also the name of a user who logs in with it.
const METHODS: [&str; 4] = ["trust", "password", "md5", "scram-sha-256"];

const AUTHENTICATION_OK: &[u8] = b"R\0\0\0\x08\0\0\0\0";
const CLEARTEXT_REQUEST: &[u8] = b"R\0\0\0\x08\0\0\0\x03";
const MD5_REQUEST: &[u8] = b"R\0\0\0\x0c\0\0\0\x05salt";
const READY_FOR_QUERY: &[u8] = b"Z\0\0\0\x05I";

async fn server_with_each_method() -> Server {
    let mut server = Server::start("authentication").await;
    let mut rules = Vec::new();
    for method in METHODS {
        // The method `md5` uses SCRAM for a password that is stored for SCRAM.
        let hash = if method == "md5" { method } else { "scram-sha-256" };
        let create = format!(
            r#"SET password_encryption = '{hash}'; CREATE ROLE "{method}" LOGIN SUPERUSER PASSWORD 'sesame'"#
        );
        server.run(&create).await;
        rules.push(format!(
            "host all {method} 127.0.0.1/32 {method}\nlocal all {method} {method}\n"
        ));
    }

    let file = server.folder.join("data/pg_hba.conf");
    rules.push(std::fs::read_to_string(&file).expect("read"));
    std::fs::write(file, rules.concat()).expect("written");
    server.restart().await;
    server
}

async fn error_of(url: &str) -> Option<String> {
    let error = PostgresStore::try_out(url, TlsPolicy::Optional).await.err()?;
    Some(message(&*error))
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_the_same_requests_as_psql() {
    let server = server_with_each_method().await;
    let socket = server.folder.display().to_string();
    let url = |user: &str, host: &str, query: &str| {
        let port = server.port;
        format!(
            "postgres://{user}:sesame@/postgres?connect_timeout=30&port={port}&host={host}&{query}"
        )
    };

    let lists = "none password md5 scram-sha-256 gss md5,scram-sha-256 scram-sha-256,none \
                 !none !password !scram-sha-256 !password,!md5,!none scram none,!md5 md5,";
    for list in lists.split(' ') {
        for (user, host) in METHODS.into_iter().zip(["127.0.0.1", &socket].into_iter().cycle()) {
            let url = url(user, host, &format!("require_auth={list}"));
            let expected = psql().arg(&url).output().expect("psql");
            let error = error_of(&url).await;
            assert_eq!(
                error.is_none(),
                expected.status.success(),
                "{url}: {error:?}, {expected:?}"
            );
            assert!(error.is_none_or(|error| error.contains("require_auth")), "{url}");
        }
    }

    // libpq refuses all of these, because they have no TLS. Those that reveal no password work.
    for (user, connects) in METHODS.into_iter().zip([true, false, false, true]) {
        for host in ["127.0.0.1", &socket] {
            let error = error_of(&url(user, host, "channel_binding=require")).await;
            assert_eq!(error.is_none(), connects, "{user} at {host}: {error:?}");
            assert!(error.is_none_or(|error| error.contains("channel_binding")), "{user}");
        }
    }

    // The rule applies to every kind of connection, and the server's own refusal still arrives.
    let strict = "require_auth=scram-sha-256&channel_binding=require";
    for (user, connects) in [("scram-sha-256", true), ("password", false)] {
        let store = PostgresStore::at(&url(user, "127.0.0.1", strict), TlsPolicy::Optional, 1);
        let store = store.expect("a URL");
        assert_eq!(store.url_warnings(), [""; 0]);
        assert_eq!(store.migrate().await.is_ok(), connects);
        assert_eq!(store.store_id().await.is_ok(), connects);
        assert_eq!(apply(&inbox(&store), "e-1").await.is_ok(), connects);
    }

    let wrong = url("scram-sha-256", "127.0.0.1", strict).replace("sesame", "barley");
    let error = error_of(&wrong).await.expect("a refusal");
    assert!(error.contains("password authentication failed"), "{error}");
}

/// Connects to a mock server that replies to the startup message with `reply`. Returns the error,
/// and the first bytes that the mock receives after its reply.
async fn exchange(scheme: &str, query: &str, reply: &[u8]) -> (String, Vec<u8>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let mock = async {
        let (mut client, _) = listener.accept().await.expect("a client");
        let length = client.read_u32().await.expect("a startup message") as usize;
        client.read_exact(&mut vec![0; length - 4]).await.expect("its body");
        client.write_all(reply).await.expect("replied");

        let mut received = Vec::with_capacity(100);
        client.read_buf(&mut received).await.expect("an answer or the end");
        received
    };

    let url =
        format!("{scheme}://u:sesame@{address}/shop?connect_timeout=30&sslmode=disable&{query}");
    let (error, received) = tokio::join!(error_of(&url), mock);
    (error.expect("no connection"), received)
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_nothing_to_a_server_that_breaks_the_rule() {
    let (_, received) = exchange("postgres", "channel_binding=prefer", CLEARTEXT_REQUEST).await;
    assert!(received.ends_with(b"sesame\0"), "without a rule, the password is sent");

    let late_request = [AUTHENTICATION_OK, CLEARTEXT_REQUEST].concat();
    for (scheme, query, reply, part) in [
        ("postgres", "channel_binding=require", CLEARTEXT_REQUEST, "in clear text"),
        ("postgres", "channel_binding=require", MD5_REQUEST, "MD5"),
        ("postgres", "channel_binding=require", &late_request, "in clear text"),
        ("postgres", "require_auth=scram-sha-256", CLEARTEXT_REQUEST, "in clear text"),
        ("postgres", "require_auth=scram-sha-256", READY_FOR_QUERY, "no password"),
        ("postgres", "require_auth=password&channel_binding=require", CLEARTEXT_REQUEST, "channel"),
        ("jdbc:postgresql", "channelBinding=require", CLEARTEXT_REQUEST, "in clear text"),
        ("jdbc:postgresql", "requireAuth=!password", CLEARTEXT_REQUEST, "in clear text"),
    ] {
        let (error, received) = exchange(scheme, query, reply).await;
        assert_eq!(String::from_utf8_lossy(&received), "", "{query}");
        assert!(error.contains(part) && !error.contains("sesame"), "{query}: {error}");
    }

    let error = error_of("postgres://127.0.0.1:1/shop?channel_binding=required").await;
    assert!(error.is_some_and(|error| error.contains("disable, prefer or require")));
}

/// The test runs again in a child process for each variable.
#[tokio::test(flavor = "multi_thread")]
async fn the_environment_supplies_a_rule_that_the_url_lacks() {
    const CHILD: &str = "COUNTERSIGN_TEST_AUTHENTICATION_CHILD";
    const NAME: &str =
        "connection::authentication::the_environment_supplies_a_rule_that_the_url_lacks";

    if std::env::var_os(CHILD).is_some() {
        let (_, received) = exchange("postgres", "", CLEARTEXT_REQUEST).await;
        assert_eq!(String::from_utf8_lossy(&received), "");

        let overrides = "channel_binding=disable&require_auth=password";
        let (_, received) = exchange("postgres", overrides, CLEARTEXT_REQUEST).await;
        return assert!(received.ends_with(b"sesame\0"));
    }

    for (variable, value) in [("PGCHANNELBINDING", "require"), ("PGREQUIREAUTH", "md5")] {
        let mut child = Command::new(std::env::current_exe().expect("the test binary"));
        let output = succeed(child.args(["--exact", NAME]).env(CHILD, "1").env(variable, value));
        assert!(output.contains("1 passed"), "{output}");
    }
}
