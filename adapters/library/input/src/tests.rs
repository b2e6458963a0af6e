//! The size limits, pipe timeouts and text encodings of input. Most tests use `SECRET`, whose limit
//! is 1 MiB.

use super::*;
use crate::source::{SILENCE_TIMEOUT, WRITER_TIMEOUT};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

fn named_pipe(folder: &Path) -> PathBuf {
    let path = folder.join("pipe");
    let made = std::process::Command::new("mkfifo").arg(&path).status();
    assert!(made.unwrap().success());
    path
}

#[test]
fn accepts_the_limit_and_refuses_one_byte_more() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(1 << 20).unwrap();
    assert_eq!(SECRET.read(&file).unwrap().len(), 1 << 20);

    SECRET.check(file.path()).unwrap();
    file.as_file().set_len((1 << 20) + 1).unwrap();
    for error in [
        SECRET.read(&file).unwrap_err(),
        SECRET.check(file.path()).unwrap_err(),
        SECRET.read("/dev/zero").unwrap_err(),
        SECRET.read_from(io::repeat(b' ')).unwrap_err(),
    ] {
        assert!(is_refusal(&error));
        assert_eq!(
            error.to_string(),
            "exceeds the limit of 1 MiB for a secret; check that this is the right file"
        );
    }
}

#[test]
fn limits_each_line_and_not_the_file() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    let line = "x".repeat(SECRET.bytes() - 1) + "\n";
    // The third line is one byte too long, and its error ends the iteration.
    write!(file, "{line}{line}x{line}{line}").unwrap();
    let lines = SECRET.lines(file.path()).unwrap();
    let lines: Vec<_> = lines.map(|one| one.map_err(|error| error.kind())).collect();
    assert!(lines == [Ok(line.clone()), Ok(line), Err(ErrorKind::FileTooLarge)]);
    assert_eq!(SECRET.lines(Path::new("/dev/zero")).unwrap().count(), 1);
}

#[test]
fn reads_a_pipe_whose_writer_comes_later() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = named_pipe(folder.path());
    let mut source = Source::open(&pipe).unwrap();
    source.writer_timeout = SILENCE_TIMEOUT;
    // More than the pipe's buffer holds.
    let writer = std::thread::spawn(move || fs::write(pipe, vec![7; 300_000]));
    assert!(SECRET.read_from(source).unwrap().into_bytes() == vec![7; 300_000]);
    writer.join().unwrap().unwrap();
}

#[test]
fn gives_up_on_a_pipe_without_a_writer_or_with_a_silent_one() {
    let folder = tempfile::tempdir().unwrap();
    let pipe = named_pipe(folder.path());
    let refusal = || {
        let mut source = Source::open(&pipe).unwrap();
        source.writer_timeout = Duration::from_millis(10);
        source.silence_timeout = Duration::from_millis(20);
        let error = SECRET.read_from(source).unwrap_err();
        assert!(is_refusal(&error));
        error.to_string()
    };
    assert!(refusal().starts_with("the pipe had no writer for 10ms"));

    let _reader = Source::open(&pipe).unwrap();
    let mut writer = fs::File::create(&pipe).unwrap();
    writer.write_all(b"the start").unwrap();
    assert!(refusal().starts_with("no data arrived for 20ms"));
}

#[test]
fn a_file_for_a_library_must_be_regular_or_absent() {
    let folder = tempfile::tempdir().unwrap();
    for endless in [named_pipe(folder.path()), "/dev/zero".into()] {
        CREDENTIALS.check(&endless).unwrap_err();
    }
    for harmless in [folder.path().join("absent"), "/dev/null".into()] {
        CREDENTIALS.check(&harmless).unwrap();
    }
}

#[test]
fn the_reference_states_every_limit() {
    let page = include_str!("../../../../docs/reference/limits.md").to_lowercase();
    for limit in ALL {
        let row = format!("| {} | {} MiB |", limit.name, limit.mebibytes);
        assert!(page.contains(&row.to_lowercase()), "{row}");
    }
    for timeout in [WRITER_TIMEOUT, SILENCE_TIMEOUT] {
        assert!(page.contains(&format!(" {} seconds", timeout.as_secs())));
    }
}

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

fn lines_of(bytes: &[u8]) -> Vec<Result<String, String>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    let lines = AUDIT_LINE.lines(file.path()).unwrap();
    lines.map(|line| line.map_err(|error| error.to_string())).collect()
}

#[test]
fn reads_the_same_text_from_every_marked_encoding() {
    // U+FFFD must not count as a decoding error, and U+010A has a line feed's byte in UTF-16.
    let lines = ["Größe \u{fffd}\r\n", "\u{10a} 🚚\n"];
    let text = lines.concat();
    let marked = format!("\u{feff}{text}");

    for bytes in [
        text.clone().into_bytes(),
        marked.clone().into_bytes(),
        utf16(&marked, u16::to_le_bytes),
        utf16(&marked, u16::to_be_bytes),
    ] {
        assert_eq!(PROFILE.read_from(&bytes[..]).unwrap(), text);
        assert_eq!(lines_of(&bytes), lines.map(|line| Ok(line.to_owned())));
    }
}

#[test]
fn refuses_bytes_that_are_not_text_with_the_line_and_the_remedy() {
    const NUL: &str =
        "line 1 has a NUL byte, as binary data and UTF-16 without a byte order mark do";
    let utf32 = "\u{feff}hunter2".chars().flat_map(|letter| u32::from(letter).to_le_bytes());

    for (bytes, problem) in [
        (b"hunter2\ncaf\xE9".to_vec(), "line 2 is not valid UTF-8"),
        (b"\xEF\xBB\xBFhunter2\xE9".to_vec(), "line 1 is not valid UTF-8"),
        (utf16("hunter2", u16::to_le_bytes), NUL),
        (utf16("hunter2", u16::to_be_bytes), NUL),
        (utf16("é", u16::to_le_bytes), NUL),
        (utf32.collect(), NUL),
    ] {
        let expected = format!("{problem}; save the file as UTF-8");
        let error = PROFILE.read_from(&bytes[..]).unwrap_err();

        assert!(is_refusal(&error));
        assert_eq!(error.to_string(), expected);
        assert_eq!(lines_of(&bytes).pop(), Some(Err(expected)));
    }
}

#[test]
fn refuses_truncated_utf16() {
    let error = SECRET.read_from(&b"\xFF\xFEa\0b"[..]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData);
}

#[test]
fn says_how_to_convert_a_binary_certificate() {
    let error = CERTIFICATES.read_from(&b"\x30\x82\x01\x0A"[..]).unwrap_err().to_string();
    assert!(error.contains("as UTF-8, or convert a DER or PKCS #12 file to PEM"), "{error}");
}

#[test]
fn the_limit_also_applies_to_the_decoded_text() {
    // This character takes two bytes in UTF-16 and three in UTF-8.
    let bytes = utf16(&format!("\u{feff}{}", "語".repeat(400_000)), u16::to_le_bytes);
    assert!(bytes.len() < SECRET.bytes());
    assert_eq!(SECRET.read_from(&bytes[..]).unwrap_err().kind(), ErrorKind::FileTooLarge);
}
