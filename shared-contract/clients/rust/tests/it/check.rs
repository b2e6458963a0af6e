//! `check_contracts` tells an application at startup which of its contract versions are
//! unpublished, edited or retired. A retired version is not reported if the application also has a
//! usable one.

use crate::database::with_outbox;
use countersign::{CheckError, Contract, Error, Event, Outbox};
use serde::Serialize;
use sqlx::{Executor as _, PgPool};

/// An event of version 9. The database has only versions 1 and 2.
#[derive(Serialize)]
struct Unpublished {
    customer: Option<String>,
    total: f64,
}

impl Event for Unpublished {
    fn contract() -> &'static Contract {
        static CONTRACT: Contract = Contract::new("shop.order.placed", 9, SECOND_SCHEMA);
        &CONTRACT
    }
}

static FIRST: Contract = Contract::new(
    "shop.order.placed",
    1,
    include_str!("../../../../messaging/contracts/shop.order.placed.v1.schema.json"),
);
static SECOND: Contract = Contract::new("shop.order.placed", 2, SECOND_SCHEMA);
/// Version 1 with another schema than the published one.
static EDITED: Contract = Contract::new("shop.order.placed", 1, SECOND_SCHEMA);
const SECOND_SCHEMA: &str =
    include_str!("../../../../messaging/contracts/shop.order.placed.v2.schema.json");

/// The mismatches that the check finds, without the advice that follows each one's semicolon. It
/// runs read-only and with an application's role, to show that it needs no more.
async fn findings(pool: &PgPool, contracts: &[&Contract]) -> Vec<String> {
    let mut tx = pool.begin().await.expect("begun");
    tx.execute("SET TRANSACTION READ ONLY; SET LOCAL ROLE countersign_business")
        .await
        .expect("set");

    match Outbox::new().check_contracts(&mut *tx, contracts).await {
        Ok(()) => Vec::new(),
        Err(CheckError::Mismatch(findings)) => {
            findings.0.iter().map(|finding| finding.split(';').take(1).collect()).collect()
        }
        Err(error) => panic!("{error:?}"),
    }
}

#[test]
fn reports_unpublished_edited_and_retired_versions() {
    with_outbox("check", async |pool| {
        assert!(findings(&pool, &[]).await[0].starts_with("no contracts were given"));
        assert_eq!(findings(&pool, &[&FIRST, &SECOND]).await, [""; 0]);
        assert_eq!(
            findings(&pool, &[Unpublished::contract(), &SECOND, &EDITED]).await,
            [
                "shop.order.placed.v1: does not match the published schema",
                "shop.order.placed.v9: not published in this database"
            ]
        );

        // Retire version 1, with the reason `replaced`.
        pool.execute("SELECT countersign.set_retirement('shop.order.placed', 1, 'replaced', true)")
            .await
            .expect("retired");
        assert_eq!(
            findings(&pool, &[&FIRST]).await,
            ["shop.order.placed.v1: retired by an operator"]
        );
        assert_eq!(findings(&pool, &[&FIRST, &SECOND]).await, [""; 0]);
    });
}

#[test]
fn an_unpublished_version_does_not_blame_the_request_ids() {
    with_outbox("unpublished", async |pool| {
        // These ids are valid only for a destination that normalizes them. An unpublished version
        // has no known destination, so the rejection must not list them.
        let outbox = Outbox::new().correlation_id("Root=1").causation_id("a/b");
        let mut tx = pool.begin().await.expect("begun");
        match outbox.append(&mut tx, "a", 1, &Unpublished { customer: None, total: 1.0 }).await {
            Err(Error::Refused(findings)) => {
                assert_eq!(findings.0, ["version: not published in this database"])
            }
            other => panic!("{other:?}"),
        }
    });
}
