//! The commands in `runbooks/` and `docs/`, as somebody would type them.

use crate::scene::{Scene, eventually};
use app_bootstrap::cli::Cli;
use clap::Parser as _;
use std::path::Path;

/// Each command of a folder's pages, with what stands in for an operator's own values.
fn commands(folder: &str) -> Vec<Vec<String>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let pages = std::fs::read_dir(folder).unwrap();
    let pages = pages.map(|page| page.unwrap().path());
    let mut commands = Vec::new();
    for page in pages.filter(|page| page.extension().is_some_and(|name| name == "md")) {
        let text = std::fs::read_to_string(page).unwrap();
        // Some go on in the next line.
        let text = text.replace("\\\n", "");
        let is_command = |line: &&str| line.starts_with("countersign ") && !line.contains(" = ");
        for line in text.lines().filter(is_command) {
            let line = line.split("  #").next().unwrap();
            // What follows is for the shell.
            let line = line.split(['&', '>', '|']).next().unwrap().trim_end();
            // Every second part stood between quotes, and is one word.
            let quote = line.chars().find(|one| "\"'".contains(*one)).unwrap_or('"');
            let parts = line.split(quote).enumerate().flat_map(|(place, part)| {
                let one = (place % 2 == 1).then(|| part.to_owned());
                let many = part.split_whitespace().map(str::to_owned);
                one.map_or_else(|| many.collect(), |one| vec![one])
            });
            commands.push(parts.collect());
        }
    }
    commands
}

#[test]
fn every_command_is_one_that_the_program_takes() {
    let folders = ["../runbooks", "../docs/guides", "../docs/reference"];
    let all = folders.map(commands).concat();
    assert!(all.len() > 75, "{all:?}");
    for command in all {
        let values = command.iter().map(|word| match word.as_str() {
            "$EPOCH" | "$VERSION" => "1",
            "RECORD" => "billing:shop.events:0:7",
            word if word.starts_with('$') => "INC-1",
            word => word,
        });
        if let Err(error) = Cli::try_parse_from(values) {
            panic!("{command:?}: {error}");
        }
    }
}

/// Those that need nothing of the incident run on any outbox, and say something.
#[tokio::test(flavor = "multi_thread")]
async fn whoever_only_looks_gets_an_answer() {
    let scene = Scene::ready().await;
    let _relay = scene.serve();
    eventually("the relay is ready", async || {
        (scene.described().first()?["ready"] == true).then_some(())
    })
    .await;
    let mut looks = commands("../runbooks");
    looks.retain(|command| {
        let words: Vec<_> = command.iter().map(String::as_str).collect();
        matches!(
            words[1..],
            ["describe" | "preflight"] | ["config", _] | ["outbox", "status"] | ["events", "list"]
        )
    });
    looks.sort();
    looks.dedup();
    assert_eq!(looks.len(), 5, "{looks:?}");
    for look in looks {
        let words: Vec<_> = look[1..].iter().map(String::as_str).collect();
        scene.run(&words);
    }
}
