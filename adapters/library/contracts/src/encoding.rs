//! The encodings in which editors and shells save text files.

/// Removes a byte order mark, and converts the UTF-16 that a redirection in Windows PowerShell
/// writes.
pub fn to_utf8(file: &[u8]) -> Vec<u8> {
    let decode = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16(&units).map_or_else(|_| file.to_vec(), String::into_bytes)
    };
    match file {
        [0xEF, 0xBB, 0xBF, rest @ ..] => rest.to_vec(),
        [0xFF, 0xFE, rest @ ..] => decode(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => decode(rest, u16::from_be_bytes),
        _ => file.to_vec(),
    }
}
