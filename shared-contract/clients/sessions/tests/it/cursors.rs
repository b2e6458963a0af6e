//! A client's cursor applies each update of a session once and in order, and stops at a damaged
//! one. A seeded channel loses, repeats, reorders and changes the updates of a real service.

use crate::client::{Client, order};
use crate::database::SessionDatabase;
use crate::following::profile;
use crate::shop::Shop;
use countersign_sessions::client::{Cursor, Verdict, Violation};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

/// The documented number of updates whose hashes a cursor keeps.
const REMEMBERED: usize = 16;

/// Ten commands, each with its admission, one application update and its outcome.
async fn history() -> Vec<Value> {
    let database = SessionDatabase::create().await;
    let shop = Shop::start(&database).await;
    let mut client = Client::connect(shop.server.address()).await;
    client.open("s").await;
    for number in 1..=10 {
        client.submit("s", &format!("c{number}"), "place", order(number, "")).await;
    }
    client.outcome("c10").await;
    database.remove().await;
    client.pushed
}

/// Damages an update in one of eight ways.
/// Returns the violation, or `None` if this way does not apply to the update.
fn damage(event: &mut Value, way: usize, applied: u64) -> Option<Violation> {
    let sequence = event["data"]["sequence"].as_u64().unwrap();
    let is_remembered = sequence <= applied && applied - sequence < REMEMBERED as u64;

    let is_next_application = sequence == applied + 1 && event["data"]["kind"] == "application";
    let (pointers, violation): (&[&str], _) = match way {
        0 if is_remembered => (&["/data/command_id"], Violation::ChangedDuplicate(sequence)),
        1 if is_remembered => (&["/id"], Violation::ChangedDuplicate(sequence)),
        2 if is_next_application => {
            (&["/data/payload/name"], Violation::UnknownUpdate(sequence, "other".into()))
        }
        3 => (&["/subject"], Violation::Malformed),
        4 => (&["/data/kind"], Violation::Malformed),
        5 => (&["/data/payload"], Violation::Malformed),
        6 => (&["/subject", "/data/session_id"], Violation::OtherSession),
        7 => {
            event["source"] = json!("urn:other");
            (&[], Violation::OtherHost)
        }
        _ => return None,
    };
    for pointer in pointers {
        *event.pointer_mut(pointer).unwrap() = json!("other");
    }
    Some(violation)
}

#[tokio::test]
async fn applies_each_update_once_in_order_and_stops_at_every_damaged_one() {
    let (history, profile) = (history().await, profile());
    let commands =
        Vec::from_iter(history.iter().map(|event| event["data"]["command_id"].as_str().unwrap()));

    let mut met = BTreeSet::new();
    for seed in 0..60 {
        let mut state = DefaultHasher::new();
        let mut random = |bound: usize| {
            seed.hash(&mut state);
            state.finish() as usize % bound
        };
        let mut cursor = Cursor::start(history[0]["source"].as_str().unwrap(), "s");
        let (mut applied, mut sent) = (Vec::new(), 0);

        while applied.len() < history.len() {
            let index = match random(6) {
                0 => random(history.len()),
                1 => sent + 1,
                _ => sent,
            }
            .min(history.len() - 1);

            let (mut event, way) = (history[index].clone(), random(32));
            let damaged = damage(&mut event, way, cursor.sequence());

            let is_forgotten = index + REMEMBERED < applied.len();
            let situation = match (cursor.check(&profile, &event), damaged) {
                (Err(found), Some(expected)) if found == expected => way.to_string(),
                (Err(Violation::UnverifiableDuplicate(_)), None) if is_forgotten => {
                    "forgotten".into()
                }
                (Ok(Verdict::Duplicate), None) if index < applied.len() && !is_forgotten => {
                    "repeated".into()
                }
                (Ok(Verdict::Gap), None) if index > applied.len() => "gap".into(),
                (Ok(Verdict::Apply(update)), None) if index == applied.len() => {
                    applied.push(update.command_id);
                    cursor = serde_json::from_str(&json!(update.cursor).to_string()).unwrap();
                    "applied".into()
                }
                wrong => panic!("seed {seed}, update {}: {wrong:?}", index + 1),
            };

            // The channel continues from this update, unless the client asks for a replay.
            sent = if situation == "repeated" { index + 1 } else { applied.len() };
            met.insert(situation);
        }
        assert_eq!(applied, commands, "seed {seed}");
    }

    // The eight kinds of damage, and the four other situations.
    assert_eq!(met.len(), 12, "{met:?}");
}
