//! Lists the interface that this build declares: command line, profile keys, metrics, codes,
//! packages and OpenAPI. Each item becomes a fact in an [`Interface`], and the test in `mod.rs`
//! fails if a fact of the last release is missing.

use crate::interface::Interface;
use crate::release::{current_files, read, root};
use crate::service::documents;
use clap::CommandFactory as _;
use serde_json::Value;

/// The manifests of the crates that the manual shows, as Git pathspecs.
const DOCUMENTED_CRATES: [&str; 5] = [
    "shared-contract/clients/*/Cargo.toml",
    "app-bootstrap/Cargo.toml",
    "application-core/append/Cargo.toml",
    "adapters/outbound/journal/Cargo.toml",
    "adapters/outbound/messaging-nats/Cargo.toml",
];

/// Adds every fact that needs no database.
pub(super) fn record(interface: &mut Interface) {
    let mut cli = app_bootstrap::commands::Cli::command().disable_help_subcommand(true);
    cli.build();
    command_line("command", &cli, interface);
    registries(interface);
    packages(interface);
    for command in ["cards", "bundle link examples/plant"] {
        interface.add_json(command, &documents(root(), command));
    }
}

/// In a fact, `--flag=` takes a value, `#1` is a positional argument and `$NAME` an environment
/// variable.
fn command_line(parent: &str, command: &clap::Command, interface: &mut Interface) {
    for name in command.get_all_aliases().chain([command.get_name()]) {
        let subject = format!("{parent} {name}");
        let required = command.get_arguments().filter(|argument| argument.is_required_set());
        interface.add(&subject, format!("requires {}", required.count()));

        for argument in command.get_arguments().filter(|argument| argument.get_id() != "help") {
            let long = argument
                .get_long()
                .into_iter()
                .chain(argument.get_all_aliases().unwrap_or_default());
            let names = long
                .map(|long| format!("--{long}"))
                .chain(argument.get_short().map(|short| format!("-{short}")))
                .chain(argument.get_index().map(|index| format!("#{index}")));

            for name in names {
                if !argument.get_action().takes_values() {
                    interface.add(&subject, name);
                    continue;
                }

                interface.add(&subject, format!("{name}="));
                for value in argument.get_possible_values() {
                    interface.add(&subject, format!("{name}={}", value.get_name()));
                }

                for value in argument.get_default_values() {
                    interface.add(&subject, format!("{name} default {}", value.display()));
                }
            }

            if let Some(variable) = argument.get_env() {
                interface.add(&subject, format!("${}", variable.display()));
            }
        }

        for child in command.get_subcommands() {
            command_line(&subject, child, interface);
        }
    }
}

/// Adds the profile keys, metrics and codes from the manual's reference tables.
/// Other tests check each of these tables against the code.
fn registries(interface: &mut Interface) {
    for row in manual_table_rows("configuration") {
        if let [key, _, default, ..] = &row[..] {
            interface.add(&format!("key {key}"), "exists");
            if !["required", "none"].contains(&default.as_str()) {
                // The manual puts these words before the default of `relay.poll-interval`.
                let default = default.trim_start_matches("adaptive; in a backlog ");
                interface.add(&format!("key {key}"), format!("default {default}"));
            }
        }
    }

    for row in manual_table_rows("metrics") {
        let (name, labels) = (&row[0], &row[1]);
        for label in labels.split(", ").filter(|label| !label.is_empty()).chain(["exists"]) {
            interface.add(&format!("metric {name}"), label);
        }
    }

    // For these codes, the second column must not change either.
    for row in manual_table_rows("operator-codes") {
        interface.add("operator-codes", row[..2].join(" "));
    }

    for registry in ["exit-codes", "nats-codes"] {
        for row in manual_table_rows(registry) {
            interface.add(registry, &row[0]);
        }
    }

    // Each log code has a runbook that is named after it, in upper case.
    for runbook in current_files("runbooks/[A-Z]*.md") {
        interface.add("log codes", runbook);
    }
}

/// The cells of the table rows that start with code or a number.
fn manual_table_rows(page: &str) -> Vec<Vec<String>> {
    let text = read(root().join(format!("docs/reference/{page}.md")));
    let rows = text.lines().filter_map(|line| line.strip_prefix("| "));
    rows.filter(|row| row.starts_with(|first: char| first == '`' || first.is_ascii_digit()))
        .map(|row| row.split('|').map(|cell| cell.trim().replace('`', "")).collect())
        .collect()
}

/// Users install by path from a checkout, so a package's location is as public as its name.
fn packages(interface: &mut Interface) {
    for file in DOCUMENTED_CRATES.into_iter().flat_map(current_files) {
        let manifest: toml::Table = read(root().join(&file)).parse().unwrap();
        let subject = format!("package {file}");
        interface.add(&subject, &manifest["package"]["name"]);
        for (feature, _) in
            manifest.get("features").and_then(toml::Value::as_table).into_iter().flatten()
        {
            interface.add(&subject, format!("feature {feature}"));
        }
    }

    // In each of these files, the first line with this start names the package or its program.
    for (file, start) in [
        ("shared-contract/clients/go/go.mod", "module "),
        ("shared-contract/clients/java/pom.xml", "<groupId>"),
        ("shared-contract/clients/java/pom.xml", "<artifactId>"),
        ("shared-contract/clients/python/pyproject.toml", "name ="),
        ("shared-contract/clients/typescript/package.json", "\"name\""),
        ("config/deploy/Dockerfile", "ENTRYPOINT"),
        ("config/deploy/systemd/countersign.service", "ExecStart="),
    ] {
        let text = read(root().join(file));
        let line = text.lines().map(str::trim).find(|line| line.starts_with(start));
        interface.add(
            &format!("package {file}"),
            line.unwrap_or_else(|| panic!("{file} lacks {start}")),
        );
    }

    for file in current_files("config/deploy").iter().filter(|file| !file.contains("test")) {
        interface.add("deployment files", file);
    }
}

/// Adds each route's parameters, responses and body, and every named schema.
pub(super) fn openapi(document: &Value, interface: &mut Interface) {
    for (path, methods) in fields(&document["paths"]) {
        for (method, operation) in fields(methods) {
            let subject = format!("route {method} {path}");
            let required =
                items(&operation["parameters"]).filter(|parameter| parameter["required"] == true);
            interface.add(&subject, format!("requires {}", required.count()));
            for parameter in items(&operation["parameters"]) {
                let name = format!("{} {}", text(&parameter["in"]), text(&parameter["name"]));
                add_schema_facts(&subject, &name, &parameter["schema"], interface);
            }

            for (status, response) in fields(&operation["responses"]) {
                add_schema_facts(
                    &subject,
                    status,
                    &response["content"]["application/json"]["schema"],
                    interface,
                );
            }

            for (_, body) in fields(&operation["requestBody"]["content"]) {
                add_schema_facts(&subject, "body", &body["schema"], interface);
                let reference = body["schema"]["$ref"].as_str();
                let body = reference.map_or(&body["schema"], |reference| {
                    document.pointer(&reference[1..]).unwrap()
                });
                interface
                    .add(&subject, format!("body requires {}", items(&body["required"]).count()));
            }
        }
    }

    for (name, definition) in fields(&document["components"]["schemas"]) {
        add_schema_facts(&format!("schema {name}"), "", definition, interface);
    }
}

/// Adds `PATH:TYPE` for a JSON Schema and everything in it, and `PATH=VALUE` for each enum value.
fn add_schema_facts(subject: &str, path: &str, definition: &Value, interface: &mut Interface) {
    let kind = definition.get("$ref").unwrap_or(&definition["type"]);
    let kinds: Vec<_> = items(kind).chain([kind]).filter_map(Value::as_str).collect();
    interface.add(
        subject,
        format!("{path}:{}", kinds.join("/").trim_start_matches("#/components/schemas/")),
    );

    for value in items(&definition["enum"]) {
        interface.add(subject, format!("{path}={value}"));
    }

    for (name, property) in fields(&definition["properties"]) {
        add_schema_facts(subject, &format!("{path}.{name}"), property, interface);
    }

    if let Some(item) = definition.get("items") {
        add_schema_facts(subject, &format!("{path}[]"), item, interface);
    }

    for part in ["allOf", "anyOf", "oneOf"].iter().flat_map(|keyword| items(&definition[keyword])) {
        add_schema_facts(subject, path, part, interface);
    }
}

fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
