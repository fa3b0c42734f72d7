//! A client of HTTP.

use super::Client;

/// A response.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    fields: Vec<String>,
    pub body: Vec<u8>,
}

impl Answer {
    /// The value of a field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find_map(|field| field.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The same of one that is a number.
    pub fn number(&self, name: &str) -> Option<usize> {
        self.field(name).map(|text| text.parse().expect("a number"))
    }
}

/// Sends `METHOD TARGET` with a further field, unless that is empty.
pub fn ask(client: &mut Client, line: &str, field: &str, body: &[u8]) -> Answer {
    let field = if field.is_empty() { "Host: node" } else { field };
    let head = format!("{line} HTTP/1.1\r\n{field}\r\nContent-Length: {}\r\n\r\n", body.len());
    client.send(&[head.as_bytes(), body].concat());
    read_answer(client, !line.starts_with("HEAD"))
}

/// The next response, which has no body unless it `may_have_body`.
pub fn read_answer(client: &mut Client, may_have_body: bool) -> Answer {
    let line = client.line();
    let status = line.strip_prefix("HTTP/1.1 ").and_then(|rest| rest[..3].parse().ok());
    let fields = std::iter::repeat_with(|| client.line()).take_while(|it| !it.is_empty()).collect();
    let mut answer = Answer { status: status.expect(&line), fields, body: Vec::new() };
    if may_have_body && answer.status != 304 {
        answer.body = client.take(answer.number("Content-Length").unwrap_or(0));
    }
    answer
}
