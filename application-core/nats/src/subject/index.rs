//! A trie that finds overlapping NATS subject patterns without comparing every pair.
//!
//! Invariant: it finds exactly those for which `Pattern::meets` holds, which means that some
//! subject matches both patterns.

use super::pattern::{Pattern, Segment};
use std::collections::HashMap;

/// A trie of patterns, each with an associated value.
#[derive(Clone, Debug)]
pub struct Index<T> {
    /// The children whose next segment is one literal token.
    literals: HashMap<String, Index<T>>,
    /// The children whose next segment is a wildcard or allows several tokens.
    others: HashMap<Segment, Index<T>>,
    /// The values of the patterns that end at this node.
    values_here: Vec<T>,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self { literals: HashMap::new(), others: HashMap::new(), values_here: Vec::new() }
    }
}

impl<T: Clone> Index<T> {
    /// Adds a pattern.
    pub fn insert(&mut self, pattern: &Pattern, value: T) {
        let mut node = self;
        for segment in pattern.segments() {
            node = match literal(segment) {
                Some(token) => node.literals.entry(token.to_owned()).or_default(),
                None => node.others.entry(segment.clone()).or_default(),
            };
        }
        node.values_here.push(value);
    }

    /// The values of all patterns that share a subject with this one, in no order.
    pub fn meeting(&self, pattern: &Pattern) -> Vec<T> {
        let mut found = Vec::new();
        self.search(pattern.segments(), &mut found);
        found
    }

    /// Adds the values below this node whose remaining segments overlap `segments`.
    fn search(&self, segments: &[Segment], found: &mut Vec<T>) {
        let Some((first, rest)) = segments.split_first() else {
            found.extend_from_slice(&self.values_here);
            return;
        };
        // `Rest` is the wildcard `>`, which matches one or more tokens. `Any` is `*`.
        if *first == Segment::Rest {
            self.literals.values().for_each(|node| node.collect_all(found));
            self.others.values().for_each(|node| node.collect_all(found));
            return;
        }

        // A domain is the set of tokens that a segment allows.
        // Look up an enumerated domain's values directly; otherwise test every child.
        match first {
            Segment::Token(domain) if domain.listed().is_some() => domain
                .listed()
                .into_iter()
                .flatten()
                .filter_map(|value| self.literals.get(value))
                .for_each(|node| node.search(rest, found)),
            _ => self
                .literals
                .iter()
                .filter(|(token, _)| match first {
                    Segment::Token(domain) => domain.contains(token),
                    Segment::Any | Segment::Rest => true,
                })
                .for_each(|(_, node)| node.search(rest, found)),
        }

        // Descend into every other child, unless the two domains have no token in common.
        for (segment, node) in &self.others {
            match (segment, first) {
                (Segment::Rest, _) => node.collect_all(found),
                (Segment::Token(ours), Segment::Token(theirs))
                    if ours.intersection(theirs).is_none() => {}
                _ => node.search(rest, found),
            }
        }
    }

    /// Adds the values of this node and of all its descendants.
    fn collect_all(&self, found: &mut Vec<T>) {
        found.extend_from_slice(&self.values_here);
        self.literals.values().for_each(|node| node.collect_all(found));
        self.others.values().for_each(|node| node.collect_all(found));
    }
}

/// The segment's token, if it allows exactly one.
fn literal(segment: &Segment) -> Option<&str> {
    match segment {
        Segment::Token(domain) => domain.only(),
        Segment::Any | Segment::Rest => None,
    }
}
