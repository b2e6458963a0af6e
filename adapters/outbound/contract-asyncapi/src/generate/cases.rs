//! Test cases for the generated types, shared by both languages.

use super::module::{Module, Part, Template};
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// One case per line: the module, the type, a text, and whether the type must accept it.
pub(super) fn json(modules: &[Module<'_>]) -> String {
    let mut lines = Vec::new();
    for module in modules {
        for template in &module.templates {
            for text in texts(template) {
                let mut line = String::new();
                let taken = takes(template, &text);
                // No text here has a quote or a backslash.
                let _ = write!(
                    line,
                    "[\"{}\", \"{}\", \"{text}\", {taken}]",
                    module.name, template.type_name
                );
                lines.push(line);
            }
        }
    }
    format!("[\n{}\n]\n", lines.join(",\n"))
}

/// One valid text and several near misses.
fn texts(template: &Template<'_>) -> BTreeSet<String> {
    let example: Vec<String> = template
        .parts
        .iter()
        .map(|part| match part {
            Part::Literal(token) => (*token).to_owned(),
            Part::Parameter { domain, .. } => domain.example(),
        })
        .collect();
    let plain = example.join(".");

    let mut texts = BTreeSet::from([
        String::new(),
        format!("{plain}.a"),
        format!("{plain}."),
        example[1..].join("."),
        plain,
    ]);

    for (position, part) in template.parts.iter().enumerate() {
        let token = &example[position];
        let mut near = vec![String::new(), "*".to_owned(), token.to_uppercase(), "ä".to_owned()];
        if let Part::Parameter { domain, .. } = part {
            let fill =
                |length: usize| token.clone() + &"a".repeat(length.saturating_sub(token.len()));
            near.extend([fill(domain.longest()), fill(domain.longest() + 1)]);
            near.extend(["0", "-a", "_", "a", "g-0"].map(str::to_owned));
            near.extend(domain.listed().into_iter().flatten().cloned());
        }

        for token in near {
            let mut tokens = example.clone();
            tokens[position] = token;
            texts.insert(tokens.join("."));
        }
    }
    texts
}

fn takes(template: &Template<'_>, text: &str) -> bool {
    let tokens: Vec<&str> = text.split('.').collect();
    tokens.len() == template.parts.len()
        && template.parts.iter().zip(tokens).all(|(part, token)| match part {
            Part::Literal(literal) => *literal == token,
            Part::Parameter { domain, .. } => domain.contains(token),
        })
}
