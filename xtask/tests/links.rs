//! Checks the links between Markdown files, and the page paths that source and configuration files
//! mention.
//!
//! Only files tracked by Git count as targets, so a link that passes here also works in a fresh
//! clone.
#![forbid(unsafe_code)]

use anyhow::{Context as _, Result, ensure};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

/// The contents of each file by its path from the repository's root. A binary file is empty.
struct Repository(BTreeMap<String, String>);

impl Repository {
    fn tracked() -> Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let mut git = Command::new("git");
        let listed = git.args(["ls-files", "-z"]).current_dir(&root).output()?;
        ensure!(listed.status.success(), "git ls-files failed: {listed:?}");

        let mut files = BTreeMap::new();
        for path in String::from_utf8(listed.stdout)?.split_terminator('\0') {
            let file = root.join(path);
            // Git still lists a file whose deletion is not staged.
            if file.is_file() {
                let bytes = std::fs::read(file).with_context(|| format!("read {path}"))?;
                files.insert(path.into(), String::from_utf8(bytes).unwrap_or_default());
            }
        }
        Ok(Self(files))
    }

    fn of(files: &[(&str, &str)]) -> Self {
        let files = files.iter().map(|&(path, text)| (path.into(), text.into()));
        Self(files.collect())
    }

    fn editable(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter().filter(|(path, _)| !is_frozen(path))
    }

    fn broken_links(&self) -> Vec<String> {
        let pages = self.editable().filter(|(path, _)| path.ends_with(".md"));
        let mut broken = Vec::new();
        for (path, text) in pages {
            for (offset, link) in relative_links(text) {
                if let Err(reason) = self.follow(path, &link) {
                    broken.push(format!("{path}:{}: {link}: {reason}", line(text, offset)));
                }
            }
        }
        broken
    }

    fn broken_mentions(&self) -> Vec<String> {
        // This file's examples are broken on purpose.
        let sources = self
            .editable()
            .filter(|(path, _)| !path.ends_with(".md") && *path != "xtask/tests/links.rs");

        let mut broken = Vec::new();
        for (path, text) in sources {
            for (offset, page) in mentioned_pages(text) {
                if let Err(reason) = self.follow(path, &format!("/{page}")) {
                    broken.push(format!("{path}:{}: {page}: {reason}", line(text, offset)));
                }
            }
        }
        broken
    }

    fn follow(&self, from: &str, link: &str) -> Result<(), &'static str> {
        let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
        let target = resolve(from, path).ok_or("outside the repository")?;
        let directory = format!("{target}/");
        let is_directory =
            || target.is_empty() || self.0.keys().any(|path| path.starts_with(&directory));
        match self.0.get(&target) {
            None if !is_directory() => Err("no such tracked file"),
            _ if fragment.is_empty() => Ok(()),
            Some(text) if target.ends_with(".md") && anchors(text).contains(fragment) => Ok(()),
            _ => Err("no such heading"),
        }
    }
}

/// Whether a file is a numbered migration, which is never edited.
fn is_frozen(path: &str) -> bool {
    let name = path.rsplit_once("/migrations/").map(|(_, name)| name);
    name.is_some_and(|name| name.starts_with(|c: char| c.is_ascii_digit()))
}

/// The path from the root that `link` denotes in the file `from`; `None` if it leaves the
/// repository.
fn resolve(from: &str, link: &str) -> Option<String> {
    let mut parts: Vec<_> = from.split('/').collect();
    if link.starts_with('/') {
        parts.clear();
    } else if !link.is_empty() {
        parts.pop();
    }

    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }
    Some(parts.join("/"))
}

/// The destinations of links and images that have no URL scheme, each with its byte offset.
fn relative_links(markdown: &str) -> Vec<(usize, String)> {
    let events = Parser::new_ext(markdown, Options::ENABLE_TABLES).into_offset_iter();
    let links = events.filter_map(|(event, range)| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
            Some((range.start, dest_url.into_string()))
        }
        _ => None,
    });
    links.filter(|(_, url)| !url.contains(':')).collect()
}

/// GitHub's anchor for each heading: lower case, no punctuation, hyphens for spaces, and a counter
/// on repeats.
fn anchors(markdown: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let mut heading = String::new();
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut slug = heading.to_lowercase().replace(' ', "-");
                slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
                let (mut anchor, mut repeats) = (slug.clone(), 0);
                while !anchors.insert(anchor) {
                    repeats += 1;
                    anchor = format!("{slug}-{repeats}");
                }
            }
            _ => {}
        }
    }
    anchors
}

/// Markdown paths under `docs/` and `runbooks/`, with any fragment and their byte offsets.
/// Templates such as `runbooks/{code}.md`, the placeholder `runbooks/CODE.md` and paths inside URLs
/// are ignored.
fn mentioned_pages(text: &str) -> Vec<(usize, &str)> {
    let in_path = |c: char| c.is_ascii_alphanumeric() || "-_./#".contains(c);
    let starts = text.match_indices("docs/").chain(text.match_indices("runbooks/"));
    let pages = starts.filter_map(|(offset, _)| {
        let (before, rest) = text.split_at(offset);
        let prefix = before.rsplit(|c| !in_path(c)).next()?;
        let page = rest.split(|c| !in_path(c)).next()?.trim_end_matches('.');
        let is_rooted = prefix.chars().all(|c| matches!(c, '.' | '/'));
        let is_page = page.split('#').next()?.ends_with(".md") && page != "runbooks/CODE.md";
        (is_rooted && is_page).then_some((offset, page))
    });
    pages.collect()
}

fn line(text: &str, offset: usize) -> usize {
    text[..offset].matches('\n').count() + 1
}

#[test]
fn markdown_links_resolve() {
    let repository = Repository::tracked().unwrap();
    assert!(!relative_links(&repository.0["README.md"]).is_empty());
    let broken = repository.broken_links();
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_mentioned_in_sources_exist() {
    let broken = Repository::tracked().unwrap().broken_mentions();
    assert!(broken.is_empty(), "broken paths:\n{}", broken.join("\n"));
}

#[test]
fn reports_missing_files_and_headings() {
    let page = "# Top\n\
        [ok](#top) [ok](b.md#usage) [ok](../src) [ok](/src/lib.rs) [ok](https://example.com/x.md) `[code](x.md)`\n\
        [file](c.md) ![image](c.png)\n\
        [heading](b.md#top) [escape](../../a.md)\n\
        [reference][r]\n\n\
        [r]: #usage\n";

    let repository = Repository::of(&[
        ("docs/a.md", page),
        ("docs/b.md", "## Usage\n```sh\n# Top\n```\n"),
        ("src/lib.rs", ""),
    ]);
    assert_eq!(
        repository.broken_links(),
        [
            "docs/a.md:3: c.md: no such tracked file",
            "docs/a.md:3: c.png: no such tracked file",
            "docs/a.md:4: b.md#top: no such heading",
            "docs/a.md:4: ../../a.md: outside the repository",
            "docs/a.md:5: #usage: no such heading",
        ]
    );
}

#[test]
fn reports_missing_pages_except_in_frozen_files() {
    let source = "See docs/a.md#top, runbooks/{code}.md and https://example.com/docs/b.md.\n\
        See docs/b.md. Or docs/a.md#end, or include_str!(\"../runbooks/DOWN.md\").";
    let repository = Repository::of(&[
        ("docs/a.md", "# Top"),
        ("src/lib.rs", source),
        ("store/migrations/0001_outbox.sql", "-- docs/b.md"),
        ("store/migrations/R__1_append.sql", "-- docs/b.md"),
    ]);
    assert_eq!(
        repository.broken_mentions(),
        [
            "src/lib.rs:2: docs/b.md: no such tracked file",
            "src/lib.rs:2: docs/a.md#end: no such heading",
            "src/lib.rs:2: runbooks/DOWN.md: no such tracked file",
            "store/migrations/R__1_append.sql:1: docs/b.md: no such tracked file",
        ]
    );
}

#[test]
fn anchors_follow_github() {
    let page = "# Why `--locked`\n# Python (psycopg 3)\n# STORE_AWAY: *Größe* & more\n# Limits\n# Limits\n# Limits\n";
    let expected = [
        "why---locked",
        "python-psycopg-3",
        "store_away-größe--more",
        "limits",
        "limits-1",
        "limits-2",
    ];
    assert_eq!(anchors(page), expected.map(String::from).into());
}
