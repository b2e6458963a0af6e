//! Production (`TlsPolicy::Verified`) allows local connections without TLS, and the parameters of a
//! renewed URL reach the server. `store_id` uses a connection of the store's own pool, and `apply`
//! one of the separate pool on which a consumer's inbox runs its handler.

use super::server::Server;
use super::{apply, inbox, message};
use application_core::store::StoreError;
use outbound_persistence_postgres::{PostgresStore, TlsPolicy};

#[tokio::test(flavor = "multi_thread")]
async fn production_accepts_unix_sockets_and_loopback() {
    let server = Server::start("local").await;
    let (directory, port) = (server.folder.display().to_string(), server.port);
    for url in [
        server.url("", &format!("host={directory}&port={port}")),
        server.url(&format!("{}:{port}", directory.replace('/', "%2F")), "sslmode=require"),
        server.url(&server.address(), "sslmode=disable"),
        server.url(&format!("localhost:{port}"), "sslmode=prefer&schema=public&pgbouncer=true"),
    ] {
        let store = PostgresStore::at(&url, TlsPolicy::Verified, 1).expect("accepted");
        store.migrate().await.expect("migrated");
        store.store_id().await.expect("a database response");
        apply(&inbox(&store), "e-1").await.expect("applied");
    }

    let implicit =
        PostgresStore::try_out(&server.url(&server.address(), ""), TlsPolicy::Verified).await;
    let error = message(&*implicit.expect_err("TLS is still the default"));
    assert!(error.contains("disable for a local proxy"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_parameters_reach_the_store_and_the_inbox() {
    let server = Server::start("renewed").await;
    let url = |query| server.url(&server.address(), query);
    let store = PostgresStore::at(&url("schema=public"), TlsPolicy::Optional, 1).expect("a URL");
    // The parameter `schema` is not supported.
    assert_eq!(store.url_warnings().len(), 1);

    store.migrate().await.expect("migrated");
    let inbox = inbox(&store);

    // After each renewal, both pools must connect with the expected application name.
    for (query, name) in [
        ("gssencmode=disable", "countersign"),
        ("fallback_application_name=fallback", "fallback"),
        ("fallback_application_name=fallback&application_name=billing", "billing"),
    ] {
        store.renew(&url(query), TlsPolicy::Optional).expect("a URL");
        assert_eq!(store.url_warnings(), [""; 0]);
        store.store_id().await.expect("a database response");
        apply(&inbox, "e-1").await.expect("applied");
        let sessions = format!("SELECT FROM pg_stat_activity WHERE application_name = '{name}'");
        assert!(server.run(&sessions).await >= 2, "{name}");
    }

    store.renew(&url("options=-c%20work_mem%3Dlots"), TlsPolicy::Optional).expect("a URL");
    let error = store.store_id().await.expect_err("the server rejects the setting");
    // A consumer waits for an unavailable database, but stops at a refusal.
    assert!(matches!(error, StoreError::Unavailable(_)), "{error:?}");
    assert!(message(&error).contains("22023"), "{error:?}");
}
