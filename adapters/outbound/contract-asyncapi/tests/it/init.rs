//! `bundle init` adds a *profile*, the `x-nats-contract` extension that describes the use of NATS,
//! to an existing AsyncAPI document, or says what to change in the document.
//!
//! `Folder::init` also locks and checks the directory, and returns the findings as text. An empty
//! string therefore means success.

use crate::folder::Folder;
use crate::plant::Plant;
use outbound_contract_asyncapi::{Language, Options};
use serde_json::Value;

const FILE: &str = "asyncapi.yaml";
/// An AsyncAPI 3.0.0 document without a profile. Its operation `sendLent` sends the message `Lent`,
/// which uses the schema `Isbn`, on the channel `lent`.
const LIBRARY: &str = include_str!("../documents/library.yaml");
/// The JSON Schema of the profile, which locking copies into the bundle.
const PROFILE_SCHEMA: &str = "profile/contract.schema.json";

/// Adds a WebSocket channel that breaks the rules for NATS in its id, address, payload and
/// references.
const WEBSOCKET: [[&str; 2]; 5] = [
    ["servers:\n", "servers:\n  desk: {host: desk.example.com, protocol: wss}\n"],
    [
        "channels:\n",
        "channels:\n  /covers:\n    address: '/covers/{book.id}'\n    parameters: {book.id: {}}\n    \
         servers: [{$ref: '#/servers/desk'}]\n    \
         messages: {cover: {$ref: '#/components/messages/Cover'}, lent: {$ref: '#/components/messages/Lent'}}\n",
    ],
    [
        "operations:\n",
        "operations:\n  show cover: {action: send, channel: {$ref: '#/channels/~1covers'}}\n",
    ],
    [
        "  messages:\n    Lent:",
        "  messages:\n    Cover: {contentType: image/png, payload: {$ref: '#/components/schemas/Image'}}\n    Lent:",
    ],
    [
        "  schemas:\n",
        "  schemas:\n    Image: {contentEncoding: base64, not: {$ref: 'https://example.com/blank.json'}}\n",
    ],
];

/// A directory that holds only `LIBRARY`, with each `[old, new]` replacement applied once.
fn library(edits: &[[&str; 2]]) -> Folder {
    let folder = Folder::empty();
    folder.write(FILE, LIBRARY);
    edits.iter().for_each(|[old, new]| folder.edit([FILE, old, new]));
    folder
}

fn entry_count(folder: &Folder) -> usize {
    folder.path().read_dir().unwrap().count()
}

#[test]
fn extends_a_json_document_and_keeps_it_json() {
    let document: Value = serde_saphyr::from_str(LIBRARY).unwrap();
    let pretty = format!("{document:#}\n");
    let windows = format!("\u{feff}{}", pretty.replace('\n', "\r\n"));
    let trailing_comma = pretty.replace("\n}", ",\n}");

    for text in [document.to_string(), pretty.replace("  ", "\t"), windows, trailing_comma, pretty]
    {
        let folder = Folder::empty();
        folder.write(FILE, &text);
        assert_eq!(folder.init(), "", "{text}");

        // The original members keep their layout. Only the AsyncAPI version is raised.
        let written = folder.read(FILE);
        let members = text.trim_start_matches('\u{feff}');
        let members = members.trim_end().strip_suffix('}').unwrap().trim_end();
        assert!(written.starts_with(&members.replace("3.0.0", "3.1.0")), "{written}");

        let extended: Value = serde_json::from_str(&written).unwrap();
        assert_eq!(extended["id"], "urn:app:library");
        assert_eq!(extended["x-nats-contract"]["operations"]["sendLent"]["publish"]["api"], "core");
    }
}

#[test]
fn reads_utf16_and_finds_credentials_in_it() {
    let folder = library(&[]);
    let save_as_utf16 = |file: &str, text: &str| {
        let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        std::fs::write(folder.path().join(file), bytes).unwrap();
    };
    // U+FEFF is the byte order mark, by which UTF-16 is recognized.
    save_as_utf16(FILE, &format!("\u{feff}{LIBRARY}"));
    assert_eq!(folder.init(), "");

    let extended = folder.read(FILE);
    save_as_utf16(FILE, &format!("\u{feff}{extended}"));
    folder.lock();
    save_as_utf16("bundle.lock.json", &format!("\u{feff}{}", folder.read("bundle.lock.json")));
    assert_eq!(folder.check(), "");

    save_as_utf16(FILE, &format!("\u{feff}{extended}\n# nats://desk:hunter2@example.org\n"));
    assert!(folder.check().contains("LOCK_CREDENTIAL"), "{}", folder.check());

    // Without the mark, the file is rejected.
    save_as_utf16(FILE, &extended);
    assert!(folder.check().contains("line 1 has a NUL byte"), "{}", folder.check());
}

#[test]
fn ignores_annotations_beside_a_reference() {
    for annotations in ["description: A text, summary: A line", "title: Name, x-owner: desk"] {
        let folder = Folder::empty();
        folder.write(FILE, &LIBRARY.replace("{$ref:", &format!("{{{annotations}, $ref:")));
        assert_eq!(folder.init(), "");
    }
}

#[test]
fn refuses_a_constraint_beside_a_reference_with_advice_that_works() {
    let folder = library(&[["isbn: {$ref:", "isbn: {description: A text, maxLength: 13, $ref:"]]);
    let found = folder.init();
    assert!(found.contains("RESOLVE_REFERENCE") && found.contains("`maxLength`"), "{found}");
    assert!(found.contains("allOf") && !found.contains("description"), "{found}");

    let reference = "$ref: '#/components/schemas/Isbn'";
    folder.edit([FILE, reference, &format!("allOf: [{{{reference}}}]")]);
    assert_eq!(folder.init(), "");
}

#[test]
fn accepts_dots_in_the_ids_of_channels_and_operations() {
    let folder = library(&[
        ["  lent:\n", "  book.lent:\n"],
        ["channels/lent", "channels/book.lent"],
        ["sendLent", "book.lent.send"],
    ]);
    assert_eq!(folder.init(), "");

    let files = folder.bundle().generate(Language::Rust, &Options::default()).unwrap();
    assert!(files.iter().any(|file| file.text.contains("pub struct BookLentSubject")));

    // The bundle's own schema accepts its profile.
    let schema = serde_json::from_str(&folder.read(PROFILE_SCHEMA)).unwrap();
    let document: Value = serde_saphyr::from_str(&folder.read(FILE)).unwrap();
    assert!(jsonschema::is_valid(&schema, &document["x-nats-contract"]));
}

#[test]
fn reports_ids_that_differ_only_in_their_dots() {
    let channels = "channels:\n  book.due: {address: due}\n  bookDue: {address: overdue}\n";
    assert!(library(&[["channels:\n", channels]]).init().contains("GENERATE_NAME"));
}

/// `Plant` is a copy of the example bundle, which an earlier release locked. Deployments pin a lock
/// file's digest, so locking keeps that release's schema unless it would reject the profile, as it
/// does for an id with a dot.
#[test]
fn lock_replaces_the_released_schema_only_for_an_id_with_a_dot() {
    let plant = Plant::new();
    let read = |file| std::fs::read_to_string(plant.path(file)).unwrap();
    let released = [PROFILE_SCHEMA, "bundle.lock.json"].map(read);

    plant.lock().unwrap();
    assert_eq!([PROFILE_SCHEMA, "bundle.lock.json"].map(read), released);

    // Puts dots into the operation ids of the planner's (`P`) and the worker's (`W`) contract.
    for file in ["P", "W"] {
        let text = read(file).replace("sendAsk", "ask.send").replace("onAsk", "ask.receive");
        plant.edit(&[file, &text]);
    }
    plant.sign();
    plant.lock().unwrap();
    plant.check(&Options::default()).unwrap();
    let [released_schema, _] = released;
    assert_ne!(read(PROFILE_SCHEMA), released_schema);
}

#[test]
fn leaves_out_the_channels_of_other_protocols() {
    for protocol in ["wss", "ws", "kafka", "MQTT"] {
        let folder = library(&WEBSOCKET);
        folder.edit([FILE, "protocol: wss", &format!("protocol: {protocol}")]);
        assert_eq!(folder.init(), "");

        let text = folder.read(FILE);
        let profile = text.split_once("x-nats-contract:").unwrap().1;
        assert!(profile.contains("sendLent") && !profile.contains("cover"), "{profile}");

        let proof = folder.bundle().check(&Options::default()).unwrap().to_string();
        assert!(proof.ends_with("\nignored 1 channel without a NATS server"), "{proof}");
    }
}

#[test]
fn checks_what_a_websocket_channel_shares_with_nats() {
    let also_on_nats = ["'#/servers/desk'}]", "'#/servers/desk'}, {$ref: '#/servers/broker'}]"];
    let unknown_protocol = ["protocol: wss", "protocol: tls"];
    let shared_message = ["    Lent:\n", "    Lent:\n      contentType: text/plain\n"];
    let shared_schema = ["Isbn: {type: string}", "Isbn: {$ref: '#/nowhere'}"];

    // The first two edits make `/covers` a possible NATS channel, so its id is rejected. The others
    // break components that the NATS channel uses too.
    for (edit, expected) in [
        (also_on_nats, "`/covers`"),
        (unknown_protocol, "`/covers`"),
        (shared_message, "READ_SCHEMA at /components/messages/Lent"),
        (shared_schema, "RESOLVE_REFERENCE at /components/schemas/Isbn"),
    ] {
        let found = library(&[&WEBSOCKET[..], &[edit]].concat()).init();
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn checks_a_websocket_channel_that_the_profile_lists() {
    let folder = library(&[]);
    assert_eq!(folder.init(), "");
    folder.edit([FILE, "protocol: nats", "protocol: ws"]);
    folder.edit([FILE, "books.{branch}.lent", "/books.{branch}"]);
    assert!(folder.init().contains("CHANNEL_ADDRESS"));

    // `{} #` comments out the only entry of a map in the profile. The channel is still checked
    // while the profile lists its operation, and is ignored once that entry is gone too.
    folder.edit([FILE, "    \"lent\":", "    {} #"]);
    assert!(folder.init().contains("Channel `lent` is missing from x-nats-contract"));

    folder.edit([FILE, "    \"sendLent\":", "    {} #"]);
    assert_eq!(folder.init(), "");
}

#[test]
fn advises_to_remove_the_queue_of_a_sending_operation() {
    let queue = "    bindings: {nats: {queue: desks}}\n";
    let folder = library(&[["    action: send\n", &format!("    action: send\n{queue}")]]);

    let found = folder.init();
    assert!(found.contains("OPERATION_QUEUE at /operations/sendLent/bindings/nats/queue"));
    assert!(found.contains("remove it") && !found.contains("api: core"), "{found}");

    folder.edit([FILE, queue, ""]);
    assert_eq!(folder.init(), "");
}

#[test]
fn names_a_symbolic_link_and_writes_nothing() {
    let elsewhere = library(&[]);
    for (link, target) in [(FILE, elsewhere.path().join(FILE)), ("shop", elsewhere.path().into())] {
        let folder = Folder::empty();
        std::os::unix::fs::symlink(target, folder.path().join(link)).unwrap();

        let refused = outbound_contract_asyncapi::init(folder.path());
        assert_eq!(entry_count(&folder), 1, "the directory holds only the link");
        assert_eq!(elsewhere.read(FILE), LIBRARY);

        let found = crate::plant::findings(refused.unwrap_err())[0].to_string();
        assert!(found.starts_with(link) && found.contains("symbolic link"), "{found}");
    }
}

/// The second document is too large only with its profile.
#[test]
fn names_an_oversized_document_and_writes_nothing() {
    const MAX_FILE_BYTES: usize = 8 << 20;
    for size in [MAX_FILE_BYTES + 1, MAX_FILE_BYTES] {
        let folder = Folder::empty();
        let padding = "x".repeat(size - LIBRARY.len() - "#\n".len());
        let text = format!("{LIBRARY}#{padding}\n");
        folder.write(FILE, &text);

        let found = folder.init();
        assert!(found.starts_with(FILE) && found.contains("8 MiB per file"), "{found}");
        assert!(entry_count(&folder) == 1 && folder.read(FILE) == text);
    }
}

#[test]
fn names_the_limit_on_channels() {
    // With the document's own channel, this is one more than the limit.
    let channels: String = (0..1000).map(|n| format!("  c{n}: {{address: c{n}}}\n")).collect();
    let found = library(&[["channels:\n", &format!("channels:\n{channels}")]]).init();
    assert!(found.contains("at /x-nats-contract/channels"), "{found}");
    assert!(found.contains("The limit is 1000 entries; split"), "{found}");

    // Channels and operations that are added later are not in the profile, which has no room for
    // them.
    let operation = |n| format!("  o{n}: {{action: send, channel: {{$ref: '#/channels/c0'}}}}\n");
    let operations: String = (0..1000).map(operation).collect();
    for (section, added) in [("channels", &channels), ("operations", &operations)] {
        let folder = library(&[["channels:\n", "channels:\n  c0: {address: c0}\n"]]);
        folder.init();
        let added = added.replace("  c0: {address: c0}\n", "");
        folder.edit([FILE, &format!("\n{section}:\n"), &format!("\n{section}:\n{added}")]);
        folder.lock();

        let found = folder.check();
        assert!(found.contains(&format!("at /{section}\n  The limit is 1000 entries")), "{found}");
    }

    // The schema's validator cannot list the errors of a profile as heavy as this. Nesting adds
    // that weight faster than more channels would.
    let nested = "[".repeat(20) + &"]".repeat(20);
    let entries: String = (0..=1000).map(|n| format!("n{n}: {nested}, ")).collect();
    let profile = format!("x-nats-contract: {{channels: {{{entries}}}}}\ninfo:");
    let folder = library(&[["asyncapi: 3.0.0", "asyncapi: 3.1.0"], ["info:", &profile]]);
    let found = folder.check();
    assert!(found.contains("at /x-nats-contract/channels\n  The limit is 1000"), "{found}");
}
