//! An HTTP client for tests.

use serde_json::{Value, json};

use crate::Client;

/// A response.
#[derive(Debug)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    fields: Vec<String>,
    /// The body, with any chunked encoding removed.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// The value of a field.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find_map(|field| field.strip_prefix(name)?.strip_prefix(": "))
    }

    /// The same of one that is a number.
    pub fn number(&self, name: &str) -> Option<usize> {
        self.field(name).map(|text| text.parse().expect("a number"))
    }

    /// The names of its fields.
    pub fn field_names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|field| field.split_once(':').expect("a field").0)
    }

    /// Its body, which must be JSON and say so.
    pub fn json(&self) -> Value {
        assert_eq!(self.field("Content-Type"), Some("application/json"), "{}", self.status);
        serde_json::from_slice(&self.body).expect("JSON")
    }
}

/// Sends `METHOD TARGET` with a further field, unless that is empty.
pub fn ask(client: &mut Client, line: &str, field: &str, body: &[u8]) -> HttpResponse {
    let field = if field.is_empty() { "Host: localhost" } else { field };
    let head = format!("{line} HTTP/1.1\r\n{field}\r\nContent-Length: {}\r\n\r\n", body.len());
    client.send(&[head.as_bytes(), body].concat());
    read_reply(client, !line.starts_with("HEAD"))
}

/// Sends `METHOD TARGET` with a body of JSON.
pub fn ask_json(client: &mut Client, line: &str, body: &Value) -> HttpResponse {
    ask(client, line, "Content-Type: application/json", body.to_string().as_bytes())
}

/// The results of a batch, one for each operation.
pub fn batch(client: &mut Client, operations: &[Value]) -> Vec<Value> {
    let page = ask_json(client, "POST /cache/batch", &json!({ "operations": operations })).json();
    let results = page["results"].as_array().unwrap_or_else(|| panic!("{page}"));
    assert_eq!(results.len(), operations.len());
    results.clone()
}

/// The next response, which has no body unless it `may_have_body`.
pub fn read_reply(client: &mut Client, may_have_body: bool) -> HttpResponse {
    let line = client.line();
    let status = line.strip_prefix("HTTP/1.1 ").and_then(|rest| rest[..3].parse().ok());
    let fields = std::iter::repeat_with(|| client.line()).take_while(|it| !it.is_empty()).collect();
    let mut reply = HttpResponse { status: status.expect(&line), fields, body: Vec::new() };
    if may_have_body && reply.field("Transfer-Encoding") == Some("chunked") {
        while let bytes @ 1.. = usize::from_str_radix(&client.line(), 16).expect("a size") {
            reply.body.extend(client.take(bytes));
            assert_eq!(client.line(), "");
        }
        assert_eq!(client.line(), "");
    } else if may_have_body {
        reply.body = client.take(reply.number("Content-Length").unwrap_or(0));
    }
    reply
}
