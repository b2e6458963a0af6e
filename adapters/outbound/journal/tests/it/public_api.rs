//! The journal's public API must match the checked-in snapshot. It must also lack the features that
//! its design excludes, such as unsubscribing or recovering a failed subscription.

use std::fs;
use std::path::Path;

use outbound_journal::subscription::SubscriptionState;

use crate::surface;

const UPDATE: &str = "COUNTERSIGN_UPDATE_SNAPSHOTS";

fn surface() -> String {
    surface::of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs"))
}

#[test]
fn the_public_surface_is_the_one_checked_in() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/public-api.txt");
    let surface = surface();
    if std::env::var_os(UPDATE).is_some() {
        fs::write(&path, &surface).expect("writable");
    }

    let known = fs::read_to_string(&path).expect("readable");
    let difference = surface.lines().zip(known.lines()).position(|(now, then)| now != then);
    assert!(
        surface == known,
        "the public surface differs from {} at line {:?}; if that is meant, run the test with {UPDATE}=1",
        path.display(),
        difference.map(|line| line + 1)
    );
}

#[test]
fn registration_head_offline_unregister_and_recovery_do_not_exist() {
    let surface = surface();
    let names: Vec<&str> =
        surface.split(|character: char| !character.is_alphanumeric() && character != '_').collect();
    // These guard against a surface that is empty, and so lacks every name.
    for known in ["Subscription", "barrier", "processed_through", "subscribe"] {
        assert!(names.contains(&known), "{known} is seen");
    }

    // The design has no offline state or callback, does not expose the journal's head at the time
    // of registration, and cannot unsubscribe or recover. `OfflineReader` is unrelated, so
    // `offline` must match a whole name.
    let forbidden = |name: &&&str| {
        let name = name.to_lowercase().replace('_', "");
        name == "offline"
            || ["registrationhead", "unregister", "unsubscribe", "recover"]
                .iter()
                .any(|part| name.contains(part))
    };
    assert_eq!(names.iter().find(forbidden), None);

    // No fourth state: this would not compile.
    let (SubscriptionState::CatchingUp | SubscriptionState::Online | SubscriptionState::Degraded) =
        SubscriptionState::CatchingUp;
}
