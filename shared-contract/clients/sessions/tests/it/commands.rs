//! A session runs its commands in order, once for each command id. A transactional command's
//! writes, events and outcome commit together, and a failed one leaves only its outcome. A cursor
//! counts the session's updates: each admission, application update and outcome.
//!
//! `order(cents, fault)` is a command's input, whose fault selects a failure in `shop.rs`.
//! `client.start(id, name, fault)` opens the session `id` and submits a command with the same id.
//! `client.submit` takes the session, the command's id, its name and its input. `Shop` is the
//! service, whose command `place` inserts an order, appends an event and emits `order.added`.

use crate::client::{Client, order};
use crate::database::{SessionDatabase, service_pool};
use crate::shop::{PROFILE, Shop, orders};
use countersign_sessions::{Actor, Command, Effect, Failure, Service};
use serde_json::{Value, json};
use std::time::Duration;

#[tokio::test]
async fn commits_the_write_the_event_and_the_outcome_together() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    assert_eq!(client.open("order-17").await["cursor"], 0);

    // Repeating a command is harmless, but its id cannot be used with another input.
    for disposition in ["accepted", "duplicate"] {
        assert_eq!(client.submit("order-17", "c1", "place", order(250, "")).await, disposition);
    }
    assert_eq!(client.submit("order-17", "c1", "place", order(1, "")).await, "conflict");

    assert_eq!(client.outcome("c1").await["output"], json!({ "total": 250 }));

    // The stored history equals the pushed one: the admission, `order.added` and the outcome.
    let history = client.updates("order-17", 0).await;
    assert_eq!(history, client.pushed);
    assert_eq!(
        history[1]["data"]["payload"],
        json!({ "name": "order.added", "data": { "cents": 250 } })
    );

    let view = client.view("order-17").await;
    assert_eq!((&view["cursor"], &view["state"]), (&json!(3), &json!({ "cents": 250 })));
    assert_eq!(client.source, Some(json!(shop.service.source().await.unwrap())));

    // Rows with the same `xmin` were written by one transaction.
    let one_transaction = "orders o, countersign.outbox_event e, countersign.command_update u \
        WHERE o.customer = 'ada' AND u.kind = 'COMPLETED' AND o.xmin = e.xmin AND o.xmin = u.xmin";
    assert_eq!(database.count(one_transaction).await, 1);
    assert_eq!(database.orders_and_events().await, (1, 1));

    database.remove().await;
}

#[tokio::test]
async fn a_failed_command_leaves_only_its_outcome() {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    // Each fault with its error code. The protocol cannot carry fractional numbers.
    let cases = [
        ("decline", "out_of_stock"),
        ("fraction", "invalid_output"),
        ("fraction_update", "invalid_output"),
        ("panic", "handler_failed"),
        ("ignore_error", "handler_failed"),
    ];
    for (fault, _) in cases {
        client.start(fault, "place", fault).await;
    }

    for (fault, code) in cases {
        let outcome = client.outcome(fault).await;
        assert_eq!(
            (&outcome["status"], &outcome["error"]["code"]),
            (&json!("failed"), &json!(code))
        );
        // The session has only the admission and the outcome, and its state is unchanged.
        let view = client.view(fault).await;
        assert_eq!((&view["cursor"], &view["state"]), (&json!(2), &json!({})), "{fault}");
    }
    assert_eq!(database.orders_and_events().await, (0, 0));

    database.remove().await;
}

#[tokio::test]
async fn waits_out_unavailable_dependencies_and_frozen_appends() {
    let database = SessionDatabase::create().await;
    // A freeze makes every append fail. The fault `later` then reports an unavailable dependency.
    database.execute("UPDATE countersign.outbox_gate SET admission = 'FROZEN'").await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.start("c1", "place", "later").await;
    // The command is retried, but its attempts do not count as failures.
    database.wait_for("countersign.command_pending WHERE attempts > 1 AND failures = 0").await;
    database.execute("UPDATE countersign.outbox_gate SET admission = DEFAULT").await;
    assert_eq!(client.outcome("c1").await["status"], "completed");
    assert_eq!(database.orders_and_events().await, (1, 1));
    database.remove().await;
}

#[tokio::test]
async fn retries_a_handler_that_timed_out() {
    let database = SessionDatabase::create().await;
    let pool = service_pool(&database.name);
    let builder = Service::builder(&pool).timeout(Duration::from_secs(3));
    let shop = Shop::of(builder.actor(orders(&pool)).build().unwrap()).await.with_worker();
    let mut client = Client::connect(shop.server.address()).await;
    client.start("c1", "place", "hang").await;
    assert_eq!(client.outcome("c1").await["status"], "completed");
    assert_eq!(database.orders_and_events().await, (1, 1));
    database.remove().await;
}

#[tokio::test]
async fn two_hosts_run_each_session_in_order_with_coherent_views() {
    let database = SessionDatabase::create().await;
    let shops = [Shop::start(&database).await, Shop::start(&database).await];

    let customer = async |number: usize| {
        let session = format!("order-{number}");
        let mut client = Client::connect(shops[number % 2].server.address()).await;
        client.open(&session).await;
        let mut views = Vec::new();
        for cents in 1..=10 {
            client.submit(&session, &format!("{session}.{cents}"), "place", order(cents, "")).await;
            views.push(client.view(&session).await);
        }

        // In order, the running total after each command is 1 + 2 + … + cents.
        for cents in 1..=10 {
            let outcome = client.outcome(&format!("{session}.{cents}")).await;
            assert_eq!(outcome["output"]["total"], cents * (cents + 1) / 2);
        }

        // Each view's state is the sum of exactly the updates up to its cursor.
        for view in views {
            let included = client.pushed.iter().take(view["cursor"].as_u64().unwrap() as usize);
            let added =
                included.filter_map(|event| event["data"]["payload"]["data"]["cents"].as_i64());
            assert_eq!(view["state"]["cents"].as_i64().unwrap_or(0), added.sum::<i64>());
        }
    };
    futures_util::future::join_all((0..4).map(customer)).await;
    assert_eq!(database.orders_and_events().await, (40, 40));

    database.remove().await;
}

#[tokio::test]
async fn rejected_commands_keep_their_id_free() {
    let database = SessionDatabase::create().await;
    // A session may have two updates, and an order must cost less than 1,000 cents.
    let limited = |actor: Actor| {
        actor.capacity(2).validate(|_, _, input| match input["cents"].as_i64() {
            Some(1_000..) => Err(Failure::new("over_limit", "too expensive")),
            _ => Ok(()),
        })
    };
    let shop = Shop::idle(&database.name, limited).await.with_worker();
    let mut client = Client::connect(shop.server.address()).await;
    assert_eq!(client.submit("s", "c1", "place", order(1, "")).await, "not_found");

    client.open("s").await;
    // Every attempt uses the id `c1`, and the last one is accepted.
    for (name, input, answer) in [
        ("steal", order(1, ""), "unsupported_command"),
        ("place", json!({ "cents": "one" }), "invalid_message"),
        ("place", json!({ "cents": 1.5 }), "invalid_message"),
        ("place", order(1_000, ""), "over_limit"),
        ("cancel", json!({}), "invalid_message"),
        ("cancel", json!({ "command_id": "c1" }), "not_found"),
        ("place", order(1, ""), "accepted"),
    ] {
        assert_eq!(client.submit("s", "c1", name, input).await, answer);
    }

    // The session has room for the outcome, but not for the application update.
    assert_eq!(client.outcome("c1").await["error"]["code"], "limit_exceeded");
    assert_eq!(client.submit("s", "c2", "place", order(1, "")).await, "limit_exceeded");
    assert_eq!(client.submit("s", "c1", "place", order(1, "")).await, "duplicate");
    assert_eq!(database.orders_and_events().await, (0, 0));

    database.remove().await;
}

#[tokio::test]
async fn reports_every_configuration_error() {
    let nothing = |tx, _: Command<Value>| async move { Ok((tx, json!({}))) };
    let actor = Actor::new("orders", "relative", "")
        .on("Place", nothing)
        .on("cancel", nothing)
        .on("add", nothing)
        .on("add", nothing)
        .check_effect("add", async |_, _: Command<Value>| Ok(Effect::<Value>::Unknown));

    let builder = Service::builder(&service_pool("unused")).concurrency(0).actor(actor);
    let twice = || Actor::new("carts", PROFILE, "1");
    let error = builder.actor(twice()).actor(twice()).build().err().unwrap().to_string();

    // One part of the message for each mistake above.
    for part in [
        "concurrency",
        "absolute URI",
        "version",
        "`Place`",
        "built in",
        "two handlers",
        "`on_external`",
        "registered twice",
    ] {
        assert!(error.contains(part), "{part}: {error}");
    }
}
