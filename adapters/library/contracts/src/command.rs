//! `countersign contracts add`, `list`, `check` and `lock`. Each returns the text to print.
//!
//! A contract version's files are named after its *stem*, `NAME.vN`: a JSON Schema, a `.toml` file
//! with its settings (*terms*), and optionally the schema from a schema registry. A version is
//! *locked* once `contracts.lock` records it. `to` is the contract's destination.
//!
//! Invariant: nothing is written unless all checks pass, and a locked version is never overwritten.

use crate::add::{Draft, WARNING, admit, from_samples, from_schema, from_source, settings};
use crate::contract::{parse_stem, read_setting};
use crate::folder::{REGISTRY, SCHEMA, TERMS, read, stems};
use crate::lock::Lock;
use crate::{Contract, Findings, load, versions};
use application_core::wire::RegistrySchema;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};

pub use crate::{compatibility::Direction, versions::EncodingRules};

/// The source of a contract's schema. With `open`, objects accept undeclared fields.
#[derive(Debug, Clone, Copy)]
pub enum Origin<'a> {
    Schema { file: &'a Path, open: bool },
    Samples { files: &'a [PathBuf], open: bool },
    NoSchema,
}

/// Writes the contract of a Rust type that has `#[event(…)]`. `to` and `aggregate` apply if the
/// attribute omits them.
///
/// # Errors
/// Lists every problem.
pub fn add_type(
    folder: &Path,
    source: &Path,
    type_name: &str,
    to: Option<&str>,
    aggregate: Option<&str>,
) -> Result<String, Findings> {
    let text = library_input::RUST_SOURCE
        .read_to_string(source)
        .map_err(|error| file_error(source, error))?;

    let mut draft = from_source(&text, type_name)?;
    for (name, declared, given) in
        [("to", &mut draft.destination, to), ("aggregate", &mut draft.aggregate, aggregate)]
    {
        let Some(given) = given else { continue };
        let value = declared.get_or_insert_with(|| given.to_owned());
        if value != given {
            draft.notes.push(format!(
                "{WARNING}--{name} is ignored, because #[event(…)] has {name} = {value:?}; edit the attribute"
            ));
        }
    }
    write(folder, &draft, None)
}

/// Writes a contract from sample payloads. A field that some samples lack is optional: `contracts
/// add --sample order.json --name shop.order.placed --to shop-events --aggregate order`.
///
/// # Errors
/// Lists every problem.
pub fn add_sample(
    folder: &Path,
    samples: &[PathBuf],
    name: &str,
    version: u32,
    to: Option<&str>,
    aggregate: Option<&str>,
) -> Result<String, Findings> {
    let origin = Origin::Samples { files: samples, open: false };
    add(folder, origin, name, version, to, aggregate)
}

/// Writes a contract, and reports what needs a review.
///
/// # Errors
/// An input cannot be read or converted, or the version is locked with another schema.
pub fn add(
    folder: &Path,
    origin: Origin<'_>,
    name: &str,
    version: u32,
    to: Option<&str>,
    aggregate: Option<&str>,
) -> Result<String, Findings> {
    let stem = format!("{name}.v{version}");
    let mut draft = match origin {
        Origin::Schema { file, open } => {
            let text = library_input::SCHEMA
                .read_to_string(file)
                .map_err(|error| file_error(file, error))?;
            from_schema(stem, file, &text, open).map_err(|Findings(found)| {
                let located = found.iter().map(|finding| format!("{}: {finding}", file.display()));
                Findings(located.collect())
            })?
        }
        Origin::Samples { files, open } => from_samples(stem, files, open)?,
        Origin::NoSchema => Draft::without_schema(stem),
    };

    if let Ok((id, number)) = parse_stem(name) {
        draft.notes.push(format!(
            "{WARNING}the name ends in a version, so applications must append {name}; did you mean --name {id} --version {number}?"
        ));
    }

    draft.destination = to.map(str::to_owned);
    draft.aggregate = aggregate.map(str::to_owned);
    write(folder, &draft, None)
}

/// Writes a contract with its registry schema.
/// Without a `derived` schema, that one is imported as a JSON Schema.
///
/// # Errors
/// Those of [`add`].
pub fn add_registered(
    folder: &Path,
    stem: String,
    registry: &RegistrySchema,
    derived: Option<&Value>,
    open: bool,
    to: Option<String>,
    aggregate: Option<String>,
) -> Result<String, Findings> {
    let file = folder.join(format!("{stem}{REGISTRY}"));
    let mut draft = match derived {
        Some(schema) => Draft { schema: format!("{schema:#}\n"), ..Draft::without_schema(stem) },
        None => from_schema(stem, &file, &registry.schema, open)?,
    };
    (draft.destination, draft.aggregate) = (to, aggregate);

    let lock = Lock::read(folder)?;
    let stem = &draft.stem;
    let changes_openness = || {
        derived.is_none()
            && from_schema(stem.clone(), &file, &registry.schema, !open)
                .is_ok_and(|other| lock.has_schema(stem, &other.schema))
    };

    // An earlier release may have derived another JSON Schema from the same source.
    // The locked one stays.
    if lock.has_registry_schema(stem, Some(registry))
        && !lock.has_schema(stem, &draft.schema)
        && !changes_openness()
    {
        return if read(folder, stem, SCHEMA).is_ok_and(|kept| lock.has_schema(stem, &kept))
            && file.exists()
        {
            let unchanged =
                format!("{stem} is already locked with this schema; its files are unchanged");
            Ok([vec![unchanged], settings::conflicts(&draft, &lock, None)].concat().join("\n"))
        } else {
            Err(format!(
                "{stem} was locked by another release, so its files cannot be generated again; restore them from version control"
            ).into())
        };
    }
    write(folder, &draft, Some(registry))
}

/// Says how to withdraw a version that cannot be published, unless it is unlocked and can simply be
/// added again.
pub fn withdrawal_advice(folder: &Path, contract: &Contract) -> Option<String> {
    let lock = Lock::read(folder).ok()?;
    let stem = contract.stem();
    let next = (contract.version.value()..u32::MAX)
        .find(|number| !lock.has(&format!("{}.v{number}", contract.id)))?;
    lock.has(&stem).then(|| {
        format!(
            "{stem} is locked. If no environment has published it, withdraw it: delete {}.*, \
             leave contracts.lock as it is, and add the corrected schema with --version {next}",
            folder.join(&stem).display()
        )
    })
}

/// A contract version in a folder.
#[derive(Debug)]
pub struct ListedVersion {
    pub name: String,
    pub version: u32,
    /// `None` if its `.toml` file is missing or has none.
    pub destination: Option<String>,
    pub locked: bool,
}

/// The folder's versions, by name and number. They are not validated, so drafts are listed too.
///
/// # Errors
/// The folder or its lock file cannot be read.
pub fn list(folder: &Path) -> Result<Vec<ListedVersion>, Findings> {
    let lock = Lock::read(folder)?;
    let listed = |stem: &String| {
        let (id, version) = parse_stem(stem).ok()?;
        let terms = read(folder, stem, TERMS).unwrap_or_default();
        Some(ListedVersion {
            name: id.to_string(),
            version: version.value(),
            destination: read_setting(&terms, "destination"),
            locked: lock.has(stem),
        })
    };
    let mut versions: Vec<_> = stems(folder)?.iter().filter_map(listed).collect();
    versions.sort_by(|one, other| (&one.name, one.version).cmp(&(&other.name, other.version)));
    Ok(versions)
}

/// Checks every contract in the folder, and reports its status. Registry schemas are compared by
/// `rules`.
///
/// # Errors
/// Lists every problem in every contract.
pub fn check(folder: &Path, rules: Option<EncodingRules>) -> Result<String, Findings> {
    check_beside(folder, rules, &[])
}

/// Like [`check`], without the compatibility of the `published` versions (`NAME.vN`), which can no
/// longer change.
pub fn check_beside(
    folder: &Path,
    rules: Option<EncodingRules>,
    published: &[String],
) -> Result<String, Findings> {
    let contracts = load(folder)?;
    let lock = Lock::read(folder)?;
    let changed =
        contracts.iter().flat_map(|contract| lock.differences(folder, contract)).collect();

    let verdicts = versions::compare(folder, &contracts, rules)?;
    let report = contracts.iter().map(|contract| {
        let stem = contract.stem();
        let status = if lock.has(&stem) { "locked" } else { "not locked yet" };
        let verdicts =
            verdicts.get(&stem).filter(|_| !published.contains(&stem)).into_iter().flatten();
        let compatibility: String = verdicts.map(|verdict| format!("\n  {verdict}")).collect();
        format!("{stem} → {}: {status}{compatibility}", contract.destination)
    });
    let report: Vec<String> = report.collect();

    Findings(changed).or(if report.is_empty() {
        format!(
            "{} has no contracts yet; create one with `countersign contracts add`",
            folder.display()
        )
    } else {
        report.join("\n")
    })
}

/// Requires every version, except those in `allowed` (`NAME.vN`), to be compatible with the
/// previous one. Registry schemas are compared by `rules`.
///
/// # Errors
/// Each version and direction that is not compatible, and each of `allowed` that is not in the
/// folder.
pub fn require_compatibility(
    folder: &Path,
    directions: &[Direction],
    allowed: &[String],
    rules: Option<EncodingRules>,
) -> Result<(), Findings> {
    let contracts = load(folder)?;
    let unknown =
        allowed.iter().filter(|stem| contracts.iter().all(|contract| contract.stem() != **stem));
    let mut found: Vec<String> = unknown
        .map(|stem| {
            format!(
                "--allow-breaking: {} has no contract version {stem}; expected NAME.vN",
                folder.display()
            )
        })
        .collect();

    for (stem, verdicts) in versions::compare(folder, &contracts, rules)? {
        for verdict in verdicts {
            if !verdict.is_compatible()
                && directions.contains(&verdict.direction)
                && !allowed.contains(&stem)
            {
                found.push(format!(
                    "{stem} is {verdict}. If that is intended, pass --allow-breaking {stem}"
                ));
            }
        }
    }
    Findings(found).or(())
}

/// The versions that are not compatible with their predecessor, each with the verdicts that
/// [`check`] prints for that.
///
/// # Errors
/// A registry schema cannot be read.
pub fn incompatible<'c>(
    folder: &Path,
    contracts: &'c [Contract],
    rules: Option<EncodingRules>,
) -> Result<Vec<(&'c Contract, Vec<String>)>, Findings> {
    let verdicts = versions::compare(folder, contracts, rules)?;
    let versions = contracts.iter().map(|contract| {
        let own = verdicts.get(&contract.stem()).into_iter().flatten();
        let negative = own.filter(|verdict| !verdict.is_compatible());
        (contract, Vec::from_iter(negative.map(ToString::to_string)))
    });
    Ok(versions.filter(|(_, verdicts)| !verdicts.is_empty()).collect())
}

/// Adds every new version to `contracts.lock`. From then on it cannot change.
///
/// # Errors
/// Lists every problem, including changes to locked versions. The lock is then unchanged.
pub fn lock(folder: &Path) -> Result<String, Findings> {
    check(folder, None)?;
    let mut lock = Lock::read(folder)?;
    let added = lock.add(folder, &load(folder)?)?;
    if added.is_empty() {
        return Ok("All contract versions are already locked.".to_owned());
    }
    lock.write(folder)?;
    Ok(format!("Locked: {}", added.join(", ")))
}

/// Validates a draft, writes its files, and reports what changed and what needs a review.
fn write(
    folder: &Path,
    draft: &Draft,
    registry: Option<&RegistrySchema>,
) -> Result<String, Findings> {
    let stem = &draft.stem;
    let (_, version) = parse_stem(stem)?;
    let schema = folder.join(format!("{stem}{SCHEMA}"));
    let terms = folder.join(format!("{stem}{TERMS}"));
    admit(&draft.schema)?;
    settings::validate(draft)?;

    let lock = Lock::read(folder)?;
    if lock.has(stem)
        && !(lock.has_schema(stem, &draft.schema) && lock.has_registry_schema(stem, registry))
    {
        let next = version.value() + 1;
        return Err(format!(
            "{stem} is locked in contracts.lock and cannot change; add the change as version {next}"
        )
        .into());
    }

    let mut output = Vec::new();
    let earlier_terms = read_previous_version(folder, stem, TERMS)?;
    let earlier_schema = read_previous_version(folder, stem, SCHEMA)?;
    let current = terms.exists().then(|| read(folder, stem, TERMS)).transpose()?;
    let text = settings::render(draft, current.as_deref().or(earlier_terms.as_deref()), &lock)?;
    fs::create_dir_all(folder).map_err(|error| file_error(folder, error))?;

    if current.as_ref() != Some(&text) {
        fs::write(&terms, &text).map_err(|error| file_error(&terms, error))?;
        output.push(match current {
            Some(before) => {
                format!("Updated {}: {}", terms.display(), settings::changes(draft, &before, &text))
            }
            None => format!("Wrote {}", terms.display()),
        });
    }

    output.extend(replace(&schema, Some(&draft.schema))?);
    let registry = registry.map(|registry| format!("{:#}\n", serde_json::json!(registry)));
    let file = folder.join(format!("{stem}{REGISTRY}"));
    output.extend(replace(&file, registry.as_deref())?);
    output.extend(draft.notes.iter().map(|note| {
        if note.starts_with(WARNING) { note.clone() } else { format!("Review {note}") }
    }));
    output.extend(settings::conflicts(draft, &lock, earlier_terms.as_deref()));

    let json = |schema: &str| serde_json::from_str(schema).unwrap_or_default();
    if let Some(earlier) = earlier_schema {
        newly_required(&json(&earlier), &json(&draft.schema), "", &mut output);
    }
    Ok(output.join("\n"))
}

/// The text of the file with this `ending` of the newest version before `stem` that has one.
fn read_previous_version(
    folder: &Path,
    stem: &str,
    ending: &str,
) -> Result<Option<String>, String> {
    let (id, version) = parse_stem(stem)?;

    // Listing the folder keeps a version such as 2000000000 from probing every number below it.
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let stems = names.filter_map(|name| parse_stem(name.strip_suffix(ending)?).ok());
    let numbers = stems.filter(|(other, _)| *other == id).map(|(_, number)| number.value());
    let newest = numbers.filter(|number| *number < version.value()).max();
    newest.map(|number| read(folder, &format!("{id}.v{number}"), ending)).transpose()
}

/// Writes a file, or removes it if there is no `text`, and returns a line of output. Differing
/// contents may be manual edits, so they are kept in a numbered backup.
fn replace(file: &Path, text: Option<&str>) -> Result<Option<String>, Findings> {
    let name = file.display();
    let write = || match text {
        Some(text) => fs::write(file, text),
        None => fs::remove_file(file),
    };

    let report = if !file.exists() {
        match text {
            Some(_) => format!("Wrote {name}"),
            None => return Ok(None),
        }
    } else if text.is_some() && library_input::SCHEMA.read_to_string(file).ok().as_deref() == text {
        return Ok(Some(format!("{name} is unchanged")));
    } else {
        let mut copies = (1_u64..).map(|number| file.with_added_extension(format!("{number}.bak")));
        let copy = copies.find(|copy| !copy.exists()).unwrap_or_default();
        fs::copy(file, &copy).map_err(|error| file_error(&copy, error))?;
        let verb = text.map_or("Removed", |_| "Overwrote");
        format!("{verb} {name}; its previous contents are in {}", copy.display())
    };

    write().map_err(|error| file_error(file, error))?;
    Ok(Some(report))
}

/// Reports fields that were optional and are now required. A sample cannot show that a field is
/// optional, and the schema cannot be corrected once it is published.
fn newly_required(before: &Value, now: &Value, at: &str, output: &mut Vec<String>) {
    for (name, field) in before["properties"].as_object().into_iter().flatten() {
        let requires = |schema: &Value| {
            schema["required"]
                .as_array()
                .is_some_and(|names| names.iter().any(|candidate| candidate == name))
        };

        let at = format!("{at}/{name}");
        if requires(now) && !requires(before) {
            output.push(format!(
                "Review {at}: it is now required, but was optional in the previous version"
            ));
        }
        newly_required(field, &now["properties"][name], &at, output);
    }

    if let Some(items) = before.get("items") {
        newly_required(items, &now["items"], &format!("{at}/0"), output);
    }
}

fn file_error(path: &Path, error: std::io::Error) -> Findings {
    format!("{}: {error}", path.display()).into()
}
