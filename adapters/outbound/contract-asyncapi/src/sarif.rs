//! Findings as SARIF 2.1.0, which editors and code hosts show beside the line.

use crate::code::ALL;
use crate::finding::Finding;
use serde_json::{Value, json};

/// One SARIF run with all rules. `folder` is the bundle's path within the repository.
pub fn sarif(folder: &str, findings: &[Finding]) -> Value {
    let rules = ALL
        .iter()
        .map(|(code, meaning)| json!({"id": code.as_str(), "shortDescription": {"text": meaning}}));

    let folder = folder.trim_start_matches("./").trim_end_matches('/');
    let results = findings.iter().map(|finding| {
        let uri = match folder {
            "" | "." => finding.file.clone(),
            folder => format!("{folder}/{}", finding.file),
        };

        // A finding about the whole file is placed at its start.
        let region = json!({
            "startLine": finding.line.max(1),
            "startColumn": finding.column.max(1),
        });

        json!({
            "ruleId": finding.code.as_str(),
            "level": "error",
            "message": {"text": finding.message},
            "locations": [{
                "physicalLocation": {"artifactLocation": {"uri": uri}, "region": region},
                "logicalLocations": [{"fullyQualifiedName": finding.pointer}],
            }],
        })
    });

    json!({
        "$schema": "https://json.schemastore.org/sarif-2.1.0.json",
        "version": "2.1.0",
        "runs": [{
            "tool": {"driver": {"name": "countersign", "rules": Vec::from_iter(rules)}},
            "results": Vec::from_iter(results),
        }],
    })
}
