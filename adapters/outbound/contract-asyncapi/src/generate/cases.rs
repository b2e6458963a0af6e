//! Writes `cases.json`, with which the generated Rust and TypeScript tests check their parsers of
//! NATS subjects. A *template* is a subject or filter such as `crew.{peer}.ask`, and a parameter's
//! *domain* is the set of values that it allows.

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
                let is_accepted = accepts(template, &text);
                // No text here has a quote or a backslash.
                let _ = write!(
                    line,
                    "[\"{}\", \"{}\", \"{text}\", {is_accepted}]",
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
    let valid = example.join(".");

    // The valid text, and texts with the wrong number of tokens.
    let mut texts = BTreeSet::from([
        String::new(),
        format!("{valid}.a"),
        format!("{valid}."),
        example[1..].join("."),
        valid,
    ]);

    // Texts in which one token is replaced.
    for (position, part) in template.parts.iter().enumerate() {
        let token = &example[position];
        let mut replacements =
            vec![String::new(), "*".to_owned(), token.to_uppercase(), "ä".to_owned()];
        if let Part::Parameter { domain, .. } = part {
            let padded_to =
                |length: usize| token.clone() + &"a".repeat(length.saturating_sub(token.len()));
            replacements.extend([padded_to(domain.longest()), padded_to(domain.longest() + 1)]);
            // Domains differ in their alphabet, and in whether the first character is a letter.
            replacements.extend(["0", "-a", "_", "a", "g-0"].map(str::to_owned));
            replacements.extend(domain.listed().into_iter().flatten().cloned());
        }

        for token in replacements {
            let mut tokens = example.clone();
            tokens[position] = token;
            texts.insert(tokens.join("."));
        }
    }
    texts
}

fn accepts(template: &Template<'_>, text: &str) -> bool {
    let tokens: Vec<&str> = text.split('.').collect();
    tokens.len() == template.parts.len()
        && template.parts.iter().zip(tokens).all(|(part, token)| match part {
            Part::Literal(literal) => *literal == token,
            Part::Parameter { domain, .. } => domain.contains(token),
        })
}
