//! `contracts add` names a user's mistake, and a corrected command updates the version until it is
//! locked. In the shell lines, `cs` is the binary.
//!
//! A contract is a versioned event type. `--to` names its destination, the logical name of a topic,
//! and `contracts lock` makes its existing versions immutable.

use super::assert_mentions;
use crate::limits::{assert_fails, project, run};
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const ADD: &str = "cs contracts add --name shop.order.paid";
const SETTINGS: &str = "messaging/contracts/shop.order.paid.v1.toml";

#[track_caller]
fn assert_succeeds(folder: &Path, line: &str) -> String {
    let (code, output) = run(folder, line);
    assert_eq!(code, Some(0), "{line}: {output}");
    output
}

#[test]
fn corrected_flags_update_a_version_until_it_is_locked() {
    let project = project();
    let (folder, file) = (project.path(), project.path().join(SETTINGS));
    let add = |flags: &str| assert_succeeds(folder, &format!("{ADD} --sample order.json {flags}"));
    add("--to shop-event --aggregate ordr");

    // An update must keep the user's comments, quoting and other settings.
    let edited = "# Owner: billing\n\"destination\" = 'shop-event' # main\naggregate = \"ordr\"\nrequeue-horizon = \"3d\"\n";
    fs::write(&file, edited).unwrap();
    assert!(!add("").contains("Updated"));

    let output = add("--to shop-events --aggregate order");
    assert_mentions(&output, &["destination is now shop-events, aggregate is now order"]);
    let corrected = edited.replace("'shop-event'", "\"shop-events\"").replace("ordr", "order");
    assert_eq!(fs::read_to_string(&file).unwrap(), corrected);

    assert_succeeds(folder, "cs contracts lock");
    assert!(!add("--to shop-events").contains("is locked"));
    let output = add("--to billing --aggregate bill");
    assert_mentions(&output, &["destination stays shop-events", "aggregate stays order"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), corrected);
    assert_mentions(
        &add("--version 2 --aggregate bill"),
        &["previous version's aggregate is order"],
    );
}

#[test]
fn a_corrected_attribute_updates_its_contract_and_overrides_a_flag() {
    let project = project();
    let add = |aggregate: &str, flags: &str| {
        let source = format!(
            "#[event(\"shop.order.paid\", to = \"shop-events\", aggregate = {aggregate:?})] struct Paid {{ note: String }}"
        );
        fs::write(project.path().join("events.rs"), source).unwrap();
        assert_succeeds(project.path(), &format!("cs contracts add events.rs Paid {flags}"))
    };
    add("ordr", "");
    assert_mentions(&add("order", "--to billing"), &["aggregate is now order", "--to is ignored"]);
}

#[test]
fn an_invalid_name_writes_nothing_and_an_undefined_destination_warns() {
    let project = project();
    let folder = project.path();
    fs::write(folder.join("paid.avsc"), r#"{"type":"record","name":"Paid","fields":[]}"#).unwrap();
    for source in ["--sample order.json", "--no-schema", "--avro paid.avsc"] {
        let line = format!("{ADD} {source} --to shop.events --aggregate order");
        assert_fails(folder, &line, "not a topic (countersign.toml defines shop-events)");
    }

    let line = format!("{ADD} --no-schema --to shop-events --aggregate 'Order Line'");
    assert_fails(folder, &line, "`aggregate` names a type of entity");

    // Only the two files from `init` exist.
    assert_eq!(fs::read_dir(folder.join("messaging/contracts")).unwrap().count(), 2);

    let output =
        assert_succeeds(folder, &format!("{ADD} --no-schema --to orders --aggregate order"));
    assert_mentions(
        &output,
        &["warning: the destination orders is undefined", "defines shop-events"],
    );
    assert!(folder.join(SETTINGS).exists());
}

/// A sample that is passed as a schema gets a hint, whether it happens to be a valid schema (exit
/// code 0) or not (1). A real schema gets suggestions for its misspelled keywords, but not for
/// `example`.
#[test]
fn a_sample_or_a_misspelled_keyword_in_a_schema_is_named() {
    let project = project();
    let add = |schema: Value| {
        fs::write(project.path().join("schema.json"), schema.to_string()).unwrap();
        run(
            project.path(),
            &format!("{ADD} --to shop-events --aggregate order --schema schema.json"),
        )
    };

    for (sample, code) in [(json!({"total": "19.90"}), 0), (json!({"type": "paid", "total": 1}), 1)]
    {
        let (actual, output) = add(sample);
        assert_eq!(actual, Some(code), "{output}");
        assert_mentions(&output, &["pass it with --sample"]);
    }

    let field = json!({"type": "string", "maxlength": 3, "example": "a"});
    let (code, output) =
        add(json!({"type": "object", "properties": {"a": field}, "requried": ["a"]}));
    assert_eq!(code, Some(0), "{output}");
    assert_mentions(&output, &["did you mean `required`?", "did you mean `maxLength`?"]);
    assert!(!output.contains("--sample") && !output.contains("`examples`"), "{output}");
}

#[test]
fn list_shows_each_version_with_its_destination_and_lock() {
    let project = project();
    let folder = project.path();
    assert_succeeds(folder, "cs contracts lock");

    // The schema of a null is incomplete, so `contracts check` rejects it.
    fs::write(folder.join("draft.json"), r#"{"note": null}"#).unwrap();

    // The list must sort the versions as numbers.
    for version in [10, 2] {
        assert_succeeds(
            folder,
            &format!(
                "cs contracts add --name shop.order.placed --version {version} --sample draft.json"
            ),
        );
    }

    assert_eq!(
        assert_succeeds(folder, "cs contracts list"),
        "shop.order.placed.v1  shop-events  locked\nshop.order.placed.v2  shop-events  not locked\n\
         shop.order.placed.v10  shop-events  not locked\n"
    );

    let lines = assert_succeeds(folder, "cs contracts list --json");
    assert_eq!(
        serde_json::from_str::<Value>(lines.lines().next().unwrap()).unwrap(),
        json!({"name": "shop.order.placed", "version": 1, "destination": "shop-events", "locked": true})
    );
}

/// Deep nesting, a long chain of types and a type that flattens itself all fail at the limit. A
/// type with 120 levels is accepted, and the `<<` and `-` operators in an unrelated constant do not
/// count as nesting.
#[test]
fn rust_types_have_a_nesting_limit() {
    let project = project();

    // Writes an event struct with this field, followed by other items.
    let write = |field: &str, rest: &str| {
        let source = format!(
            "#[event(\"a.b\", to = \"shop-events\", aggregate = \"a\")] struct Deep {{ {field} }} {rest}"
        );
        fs::write(project.path().join("events.rs"), source).unwrap();
    };

    let nested = |open: &str, close: &str, levels| {
        format!("a: {}u8{}", open.repeat(levels), close.repeat(levels))
    };

    let chain: String =
        (0..5_000).map(|index| format!("struct T{index}(T{});", index + 1)).collect();
    for (field, rest) in [
        (nested("Vec<", ">", 5_000), ""),
        (nested("HashMap<String, ", ">", 5_000), ""),
        (nested("A<1,", ">", 5_000), ""),
        (nested("A<1,", "", 5_000), ""),
        (nested("A<{ N }, B<1>, ", ">", 5_000), ""),
        (nested("extern \"C\" fn() -> ", "", 5_000), ""),
        (nested("[", "]", 5_000), ""),
        (nested("&'static ", "", 5_000), ""),
        ("a: T0".to_owned(), &chain),
        ("#[serde(flatten)] a: Deep, #[serde(flatten)] b: Deep".to_owned(), ""),
    ] {
        write(&field, rest);
        assert_fails(
            project.path(),
            "cs contracts add events.rs Deep",
            "exceeds the limit of 128 levels",
        );
    }

    let flags = format!("const FLAGS: &[u8] = &[{}];", "1 << 2, -A, ".repeat(500));
    write(&nested("Box<", ">", 120), &flags);
    assert_succeeds(project.path(), "cs contracts add events.rs Deep");
}

#[test]
fn misplaced_arguments_are_named() {
    let project = project();
    let add = |arguments: &str| {
        let (_, output) =
            run(project.path(), &format!("{ADD}{arguments} --to shop-events --aggregate order"));
        output
    };
    assert_mentions(&add(".v2 --no-schema"), &["--name shop.order.paid --version 2?"]);
    let schema = "messaging/contracts/shop.order.placed.v1.schema.json";
    assert_mentions(&add(&format!(" --sample {schema}")), &["pass it with --schema"]);
    assert_mentions(&add(" order.json"), &["--sample <FILE>"]);
}

#[test]
fn a_model_in_source_code_gets_the_call_that_exports_its_schema() {
    let project = project();
    for (file, export) in [("events.ts", "z.toJSONSchema"), ("events.py", "model_json_schema")] {
        fs::write(project.path().join(file), "class Paid {}").unwrap();
        for arguments in [format!("--name shop.order.paid --schema {file}"), format!("{file} Paid")]
        {
            let line = format!("cs contracts add {arguments} --to shop-events --aggregate order");
            let (code, output) = run(project.path(), &line);
            assert!(code != Some(0) && output.contains(export), "{line}: {output}");
        }
    }
}

#[test]
fn a_deeply_nested_schema_names_the_limit_and_a_remedy() {
    let project = project();
    let folder = project.path();

    // Each of the 40 nested objects adds two levels of JSON.
    let nest = |inner, _| json!({"type": "object", "properties": {"a": inner}});
    let schema = (0..40).fold(json!({"type": "string"}), nest).to_string();
    fs::write(folder.join("deep.json"), &schema).unwrap();

    let add = format!("{ADD} --to shop-events --aggregate order");
    let (_, added) = run(folder, &format!("{add} --schema deep.json"));
    assert_succeeds(folder, &format!("{add} --sample order.json"));
    fs::write(folder.join(SETTINGS.replace("toml", "schema.json")), &schema).unwrap();
    let (_, checked) = run(folder, "cs contracts check");

    for output in [added, checked] {
        assert_mentions(&output, &["more than 64 levels", "`$defs`"]);
        assert!(!output.contains("strict JSON"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prepare_prints_the_verdicts_of_a_version_only_until_it_is_published() {
    let app = crate::app::TestApp::ready().await;
    for ending in ["toml", "schema.json"] {
        let file = |version| format!("messaging/contracts/shop.order.placed.v{version}.{ending}");
        fs::copy(app.path().join(file(1)), app.path().join(file(2))).unwrap();
    }
    app.run(&["contracts", "lock"]);

    let verdict = "compatible with version 1";
    assert!(app.run(&["prepare"]).contains(verdict));
    assert!(!app.run(&["prepare"]).contains(verdict));
    assert!(app.run(&["contracts", "check"]).contains(verdict));
}
