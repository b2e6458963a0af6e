//! Words for the names under which the audit log stores actions.

use application_core::operator::actions::ActionKind;

/// The stored names that do not read as words.
const WORDS: &[(&str, &str)] = &[
    ("accept_legacy", "Accept unverified event"),
    ("apply_bulk", "Start bulk action"),
    ("apply_erasure", "Start erasure"),
    ("apply_replay", "Start replay"),
    ("approve_bulk", "Approve bulk action"),
    ("cancel_bulk", "Cancel bulk action"),
    ("cdc_backfill", "Backfill CDC gap"),
    ("compensate", "Compensate event"),
    ("end_legal_hold", "Remove legal hold"),
    ("freeze", "Freeze appends"),
    ("hold", "Hold event"),
    ("hold_legally", "Place legal hold"),
    ("lift_fence", "Unpause publishing"),
    ("pause_bulk", "Pause bulk action"),
    ("raise_fence", "Pause publishing"),
    ("rebind", "Reassign pending events"),
    ("remediate_and_requeue", "Requeue event"),
    ("replay", "Preview replay"),
    ("resume", "Unfreeze appends"),
    ("resume_bulk", "Resume bulk action"),
    ("select_bulk", "Preview bulk action"),
    ("select_compensation", "Select events to re-append"),
    ("select_held_records", "Preview bulk action on records"),
    ("select_listed", "Preview bulk action"),
    ("select_republish", "Preview republish"),
    ("skip_with_gap", "Skip event"),
    ("switch_epoch", "Switch authority"),
];

/// An action in words, such as "Skip event" for `skip_with_gap`. They come from `WORDS`, or else
/// from the title of the action with that name, or else from the stored name itself.
pub fn in_words(stored: &str) -> String {
    let mut descriptors = ActionKind::ALL.iter().map(|kind| kind.descriptor());
    let listed = WORDS.iter().find(|(name, _)| *name == stored).map(|(_, words)| *words);
    let described = || descriptors.find(|action| action.name == stored).map(|action| action.title);
    if let Some(words) = listed.or_else(described) {
        return words.to_owned();
    }

    let mut words = stored.replace('_', " ");
    if let Some(first) = words.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    words
}

/// The stored names that [`in_words`] may have turned into these words, in any case.
pub fn stored_as(words: &str) -> Vec<String> {
    let descriptors = ActionKind::ALL.iter().map(|kind| kind.descriptor());
    let known = WORDS.iter().copied().chain(descriptors.map(|action| (action.name, action.title)));
    let matching = known.filter(|(_, title)| title.eq_ignore_ascii_case(words));

    let mut names = Vec::from_iter(matching.map(|(name, _)| name.to_owned()));
    names.push(words.to_lowercase().replace(' ', "_"));
    names
}
