//! Stores each release's API program: generated Rust that uses all its public items, and must still
//! compile. The programs share most of their lines.
//!
//! `fixtures/api-lines.txt` has each distinct line once, and only grows. A release's `api.index`
//! has the SHA-256 of its program, and then the ranges of line numbers that make up the program.

use crate::release::{Release, read, releases};
use ring::digest::{SHA256, digest};
use std::collections::HashMap;
use std::fs;

const LINES: &str = "../api-lines.txt";
const INDEX: &str = "api.index";

pub(super) fn save(release: &Release, program: &str) {
    let stored = read(release.fixtures.join(LINES));
    let mut lines = Vec::from_iter(stored.lines());
    let mut numbers: HashMap<_, _> = stored.lines().zip(1..).collect();
    let number = |line| {
        *numbers.entry(line).or_insert_with(|| {
            lines.push(line);
            lines.len()
        })
    };
    let selected = Vec::from_iter(program.lines().map(number));

    let mut index = sha256(program) + "\n";
    for range in selected.chunk_by(|a, b| a + 1 == *b) {
        index += &format!("{}-{}\n", range[0], range[range.len() - 1]);
    }

    fs::write(release.fixtures.join(LINES), lines.join("\n") + "\n").unwrap();
    fs::write(release.fixtures.join(INDEX), index).unwrap();
}

pub(super) fn load(release: &Release) -> String {
    let [stored, index] = [LINES, INDEX].map(|file| read(release.fixtures.join(file)));
    let lines = Vec::from_iter(stored.split_inclusive('\n'));
    let ranges = index.lines().skip(1).map(|range| {
        let (first, last) = range.split_once('-').unwrap();
        lines[first.parse::<usize>().unwrap() - 1..last.parse().unwrap()].concat()
    });
    ranges.collect()
}

fn sha256(text: &str) -> String {
    let hash = digest(&SHA256, text.as_bytes());
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn every_program_is_rebuilt_exactly() {
    for release in releases() {
        let index = read(release.fixtures.join(INDEX));
        let recorded = index.lines().next().unwrap();
        assert_eq!(sha256(&load(&release)), recorded, "{}", release.commit);
    }
}
