//! Suggests what a misspelled contract (event type) or version was meant to be, from the names of
//! the schema files, `NAME.vVERSION.schema.json`. `golden/hints.json` has the texts that the client
//! libraries of all languages share.

use std::collections::{BTreeMap, BTreeSet};

/// Names the contract's versions among the `files`, or else a contract with a similar name.
pub(crate) fn suggestion(contract: &str, files: impl Iterator<Item = String>) -> Option<String> {
    let mut versions = BTreeMap::<String, BTreeSet<u32>>::new();
    for (name, version) in files.filter_map(|file| parse(&file)) {
        versions.entry(name).or_default().insert(version);
    }

    if let Some(known) = versions.get(contract) {
        let known = Vec::from_iter(known.iter().map(u32::to_string)).join(", ");
        return Some(format!(
            "the contracts directory has only these versions of {contract}: {known}"
        ));
    }

    let nearest = versions.keys().min_by_key(|name| edit_distance(contract, name))?;
    // At most a third of the name may differ.
    let is_similar = 3 * edit_distance(contract, nearest) <= nearest.len();
    is_similar.then(|| format!("the nearest name in the contracts directory is {nearest}"))
}

/// The contract and the version of a schema's file.
fn parse(file: &str) -> Option<(String, u32)> {
    let (name, version) = file.strip_suffix(".schema.json")?.rsplit_once(".v")?;
    Some((name.to_owned(), version.parse().ok()?))
}

/// The Levenshtein distance. Every user compiles this crate, so it takes no dependency for that.
fn edit_distance(left: &str, right: &str) -> usize {
    // `row[n]` is the distance between the part of `left` read so far and `n` bytes of `right`.
    let mut row = Vec::from_iter(0..=right.len());
    for character in left.bytes() {
        let previous = row.clone();
        row[0] += 1;
        for (index, other) in right.bytes().enumerate() {
            let replaced = previous[index] + usize::from(character != other);
            let inserted = row[index] + 1;
            let deleted = previous[index + 1] + 1;
            row[index + 1] = replaced.min(inserted).min(deleted);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_what_the_other_libraries_do() {
        let golden = include_str!("../../../golden/hints.json");
        let stems = [
            "shop.customer.tagged.v1",
            "shop.order.shipped.v10",
            "shop.order.shipped.v1",
            "shop.order.shipped.v2",
        ];

        for contract in ["shop.orders.shiped", "shop.order.shipped"] {
            let files = stems.iter().map(|stem| format!("{stem}.schema.json"));
            let suggestion = suggestion(contract, files).expect("a suggestion");
            assert!(golden.contains(&format!("\"hint\": \"{suggestion};")), "{suggestion}");
        }

        let files = stems.iter().map(|stem| format!("{stem}.schema.json"));
        assert_eq!(suggestion("order-1", files), None);
    }
}
