//! An idle worker waits for a notification instead of polling.

use crate::program::Program;
use crate::shop::{NO_SECOND_CHANCE, Shop, seconds};
use serde_json::json;
use testkit::wait::pass;

/// Makes each claim take a number from the sequence `claims`, and each successful one record how
/// long its request was offered.
const OBSERVE_CLAIMS: &str = "
    CREATE SEQUENCE public.claims;
    ALTER FUNCTION countersign.claim_offers RENAME TO observed_claim_offers;
    DO $$ BEGIN
        EXECUTE replace(pg_get_functiondef('countersign.observed_claim_offers'::regproc), 'claim_offers.', 'observed_claim_offers.');
    END $$;
    CREATE TABLE public.offered_for (seconds float8);
    CREATE FUNCTION countersign.claim_offers(subscription text, contracts text[], most integer, is_renewed boolean, worker uuid)
        RETURNS uuid[] LANGUAGE plpgsql AS $$
    DECLARE
        tokens uuid[] := countersign.observed_claim_offers(subscription, contracts, most, is_renewed, worker);
    BEGIN
        PERFORM nextval('public.claims');
        INSERT INTO public.offered_for
        SELECT extract(epoch FROM clock_timestamp() - offered_at) FROM countersign.inbox_request WHERE token = ANY (tokens);
        RETURN tokens;
    END $$";

/// A worker that polls claims ten times a second. One that is not woken finds an offer after half a
/// second on average.
pub(crate) async fn is_quiet_while_idle_and_is_woken_by_an_offer(program: &Program) {
    let shop = Shop::open(NO_SECOND_CHANCE).await;
    shop.execute(OBSERVE_CLAIMS).await;
    let _worker = program.start(shop.url(), &[]);

    // A handler's connection does not listen.
    let fails_if_listening = "SELECT 1 / (1 - count(*)) FROM pg_listening_channels()";
    for event in 1..=9 {
        shop.append(&format!("order-{event}"), 1, json!({ "sql": fails_if_listening })).await;
        shop.applies(event).await;
    }
    let median = "SELECT (percentile_disc(0.5) WITHIN GROUP (ORDER BY seconds) < 0.2)::text FROM offered_for";
    assert_eq!(shop.column(median).await, ["true"]);

    let claims = async || -> u32 {
        shop.column("SELECT last_value::text FROM claims").await[0].parse().unwrap()
    };
    let before = claims().await;
    pass(seconds(5)).await;
    let while_idle = claims().await - before;
    assert!(while_idle <= 25, "{while_idle} claims in five seconds");
}
