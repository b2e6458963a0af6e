//! A handler's error is reported for what it is, and never ends its worker.

use crate::program::Program;
use crate::shop::{NO_SECOND_CHANCE, Shop};
use serde_json::json;

pub(crate) async fn survives_and_reports_every_kind_of_error(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    let mut worker = program.start(shop.url(), &[("CONCURRENCY", "1")]);

    // The successes between the failures keep the circuit breaker closed.
    for (round, kind) in ["wrapped", "cyclic", "unprintable", "exit", "odd"].into_iter().enumerate()
    {
        shop.append(kind, 1, json!({"fail": kind})).await;
        let attempts = shop.attempts(&format!("{kind}-1")).await;
        assert!(attempts.contains("the worker's handler failed"), "{kind}: {attempts}");

        shop.append("order", 2, json!({})).await;
        shop.applies(2 * (round + 1)).await;
    }
    assert!(worker.is_running());

    // The operator reads the causes' messages, and the log has only their types.
    let (attempts, log) = (shop.attempts("wrapped-1").await, worker.log());
    assert!(attempts.contains("outer secret") && attempts.contains("inner secret"), "{attempts}");
    assert!(log.contains("InnerCause") && !log.contains(" secret"), "{log}");
}

pub(crate) async fn repeats_a_serialization_failure_at_once(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    let function = "
        CREATE FUNCTION conflict(until_run integer, state text) RETURNS text LANGUAGE plpgsql AS $$
        BEGIN
            IF currval('effect_number_seq') < until_run THEN
                RAISE 'a conflict' USING ERRCODE = state;
            END IF;
            RETURN '';
        END $$";
    shop.execute(function).await;
    let _worker = program.start(shop.url(), &[]);

    // These take the runs 1 to 4 and 5 to 6.
    shop.append("serializing", 1, json!({"sql": "SELECT conflict(4, '40001')"})).await;
    shop.applies(1).await;
    shop.append("deadlocking", 1, json!({"sql": "SELECT conflict(6, '40P01')"})).await;
    shop.applies(2).await;

    // A conflict that persists is a failure after four runs.
    shop.append("persisting", 1, json!({"sql": "SELECT conflict(1000, '40001')"})).await;
    assert!(shop.attempts("persisting-1").await.contains("the worker's handler failed"));
    assert_eq!(shop.column("SELECT last_value::text FROM effect_number_seq").await, ["10"]);
}
