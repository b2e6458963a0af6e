//! A session client's cursor accepts each update once and in order, and stops at a damaged one. A
//! seeded channel loses, repeats, reorders and changes the updates of a real service.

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

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    DuplicateWithOtherData,
    DuplicateWithOtherId,
    UnknownName,
    MismatchedSubject,
    UnknownKind,
    InvalidPayload,
    OtherSession,
    OtherHost,
}

const DAMAGES: [Damage; 8] = [
    Damage::DuplicateWithOtherData,
    Damage::DuplicateWithOtherId,
    Damage::UnknownName,
    Damage::MismatchedSubject,
    Damage::UnknownKind,
    Damage::InvalidPayload,
    Damage::OtherSession,
    Damage::OtherHost,
];

/// What the cursor found when it checked an update.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Situation {
    Damaged(Damage),
    /// A duplicate that is too old to compare.
    Forgotten,
    Repeated,
    Gap,
    Applied,
}

/// Damages an update for a cursor that has applied `applied` updates.
/// Returns the expected violation, or `None` if this kind of damage does not apply to the update.
fn damage(event: &mut Value, kind: Damage, applied: u64) -> Option<Violation> {
    let sequence = event["data"]["sequence"].as_u64().unwrap();
    let is_remembered = sequence <= applied && applied - sequence < REMEMBERED as u64;

    let is_next_application = sequence == applied + 1 && event["data"]["kind"] == "application";
    // The fields to overwrite with the text `other`, and the violation that this must cause.
    let (pointers, violation): (&[&str], _) = match kind {
        Damage::DuplicateWithOtherData if is_remembered => {
            (&["/data/command_id"], Violation::ChangedDuplicate(sequence))
        }
        Damage::DuplicateWithOtherId if is_remembered => {
            (&["/id"], Violation::ChangedDuplicate(sequence))
        }
        Damage::UnknownName if is_next_application => {
            (&["/data/payload/name"], Violation::UnknownUpdate(sequence, "other".into()))
        }
        Damage::MismatchedSubject => (&["/subject"], Violation::Malformed),
        Damage::UnknownKind => (&["/data/kind"], Violation::Malformed),
        Damage::InvalidPayload => (&["/data/payload"], Violation::Malformed),
        Damage::OtherSession => (&["/subject", "/data/session_id"], Violation::OtherSession),
        Damage::OtherHost => {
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

    let mut situations = BTreeSet::new();
    for seed in 0..60 {
        // A repeatable generator: each call hashes the seed once more.
        let mut state = DefaultHasher::new();
        let mut random = |bound: usize| {
            seed.hash(&mut state);
            state.finish() as usize % bound
        };
        let mut cursor = Cursor::start(history[0]["source"].as_str().unwrap(), "s");
        let (mut applied, mut next_index) = (Vec::new(), 0);

        while applied.len() < history.len() {
            // The channel delivers any update, skips one, or delivers the next.
            let index = match random(6) {
                0 => random(history.len()),
                1 => next_index + 1,
                _ => next_index,
            }
            .min(history.len() - 1);

            // One delivery in four is chosen for damage.
            let mut event = history[index].clone();
            let damaged = DAMAGES.get(random(4 * DAMAGES.len())).and_then(|&kind| {
                damage(&mut event, kind, cursor.sequence()).map(|violation| (kind, violation))
            });

            // Only these combinations of delivery and verdict are right. The cursor expects the
            // update at index `applied.len()`.
            let is_forgotten = index + REMEMBERED < applied.len();
            let situation = match (cursor.check(&profile, &event), damaged) {
                (Err(found), Some((kind, expected))) if found == expected => {
                    Situation::Damaged(kind)
                }
                (Err(Violation::UnverifiableDuplicate(_)), None) if is_forgotten => {
                    Situation::Forgotten
                }
                (Ok(Verdict::Duplicate), None) if index < applied.len() && !is_forgotten => {
                    Situation::Repeated
                }
                (Ok(Verdict::Gap), None) if index > applied.len() => Situation::Gap,
                (Ok(Verdict::Apply(update)), None) if index == applied.len() => {
                    applied.push(update.command_id);
                    // The cursor must survive being saved and loaded.
                    cursor = serde_json::from_str(&json!(update.cursor).to_string()).unwrap();
                    Situation::Applied
                }
                wrong => panic!("seed {seed}, update {}: {wrong:?}", index + 1),
            };

            // After a harmless duplicate, the channel goes on from there. Otherwise it returns to
            // the update that the cursor expects.
            next_index = if situation == Situation::Repeated { index + 1 } else { applied.len() };
            situations.insert(situation);
        }
        assert_eq!(applied, commands, "seed {seed}");
    }

    // The eight kinds of damage, and the four other situations.
    assert_eq!(situations.len(), 12, "{situations:?}");
}
