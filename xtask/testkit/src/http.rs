//! One HTTP exchange on a blocking stream, for servers that a test implements.

use std::io::{BufRead as _, BufReader, Read, Write};

/// The head and body of one HTTP request; `None` if the client disconnects first.
pub fn read_request(stream: impl Read) -> Option<(String, Vec<u8>)> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|length| *length > 0)?;
    }
    let mut body =
        vec![0; header(&head, "content-length").map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;
    Some((head, body))
}

/// Writes a response that closes the connection.
pub fn respond(mut stream: impl Write, status: u16, body: &str) {
    let response = format!(
        "HTTP/1.1 {status} Any\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    // A client that has disconnected needs no response.
    let _ = stream.write_all(response.as_bytes()).and_then(|()| stream.flush());
}

/// The value of a header in a request's head.
pub fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}
