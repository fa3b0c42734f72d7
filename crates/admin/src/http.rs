//! Minimal HTTP/1.1 for the admin port: parses request headers and encodes responses.
//!
//! The module works on bytes; the server does the I/O. The connection closes after a request with a
//! body, since most endpoints do not read the body.

use std::fmt::Write;

use base64ct::{Base64, Encoding};
use percent_encoding::percent_decode;
pub use ringlane_protocol::http::HEAD_BYTES_MAX;
use ringlane_protocol::http::{Head, without_host};
use zeroize::Zeroizing;

/// Media type of text for people.
pub const PLAIN_TEXT: &str = "text/plain; charset=utf-8";

/// Media type of JSON.
pub const JSON: &str = "application/json";

/// Security headers sent with every response. Untrusted clients choose key and client names, so
/// only the console's own files may run, no text becomes markup, and no other site may embed or
/// frame a page.
const BROWSER_RULES: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; \
    style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'\r\n\
    X-Content-Type-Options: nosniff\r\nCross-Origin-Resource-Policy: same-origin\r\n";

/// Status of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpStatus {
    /// 200.
    Ok,
    /// 304: the request has `If-None-Match: *`.
    NotModified,
    /// 400: this is not HTTP/1, or a parameter is wrong.
    BadRequest,
    /// 401: the client has to log in, by the scheme that is named.
    Unauthorized(&'static str),
    /// 403: not for this client.
    Forbidden,
    /// 404: no such page.
    NotFound,
    /// 405: the page has other methods, which are named.
    MethodNotAllowed(&'static str),
    /// 408: the head took too long to arrive.
    RequestTimeout,
    /// 409: refused because of the state of the cluster.
    Conflict,
    /// 412: a condition of the request does not hold.
    PreconditionFailed,
    /// 431: the head is longer than [`HEAD_BYTES_MAX`].
    HeadTooLarge,
    /// 503: temporarily unavailable.
    Unavailable,
}

impl HttpStatus {
    fn line(self) -> &'static str {
        match self {
            HttpStatus::Ok => "200 OK",
            HttpStatus::NotModified => "304 Not Modified",
            HttpStatus::PreconditionFailed => "412 Precondition Failed",
            HttpStatus::BadRequest => "400 Bad Request",
            HttpStatus::Unauthorized(_) => "401 Unauthorized",
            HttpStatus::Forbidden => "403 Forbidden",
            HttpStatus::NotFound => "404 Not Found",
            HttpStatus::MethodNotAllowed(_) => "405 Method Not Allowed",
            HttpStatus::RequestTimeout => "408 Request Timeout",
            HttpStatus::Conflict => "409 Conflict",
            HttpStatus::HeadTooLarge => "431 Request Header Fields Too Large",
            HttpStatus::Unavailable => "503 Service Unavailable",
        }
    }
}

/// Method of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// A whole page.
    Get,
    /// Only the head of a page.
    Head,
    /// A command.
    Post,
    /// Removes a key.
    Delete,
    /// Changes settings.
    Patch,
    /// Any other, which no page supports.
    Other,
}

/// A request whose head has arrived.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpRequest<'b> {
    /// The method.
    pub method: Method,
    /// The path, with a query if there is one.
    pub target: &'b [u8],
    /// The `Authorization` header, which identifies the client.
    pub authorization: Option<&'b [u8]>,
    /// The field `Host`.
    pub host: Option<&'b [u8]>,
    /// The status that its conditions or `Content-Range` call for instead of a success. Every page
    /// exists, and none has an entity tag.
    pub unmet: Option<HttpStatus>,
    /// Whether a web page sends it: browsers name its origin.
    pub has_origin: bool,
    /// Whether it has the field `Ringlane-Console`. A browser lets a page of another origin send that only after
    /// the server has agreed, which this one never does.
    pub is_from_console: bool,
    /// Whether a body follows. The body is never read.
    pub has_body: bool,
    /// Whether the client may send another request on the connection.
    pub keep_alive: bool,
    /// Length of the head in bytes.
    pub head_bytes: usize,
    /// Length of the body in bytes, if the head says it.
    pub body_bytes: Option<usize>,
}

impl<'b> HttpRequest<'b> {
    /// The path, without a query.
    pub fn path(&self) -> &'b [u8] {
        self.target.split(|&byte| byte == b'?').next().unwrap_or(self.target)
    }

    /// The value of a parameter of the query, without its percent-encoding. A `+` stands for itself.
    pub fn parameter(&self, name: &str) -> Option<Vec<u8>> {
        let query = self.target.get(self.path().len() + 1..)?;
        let mut pairs = query.split(|&byte| byte == b'&');
        let value =
            pairs.find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
        Some(percent_decode(value).collect())
    }

    /// `USER:PASSWORD`, as the scheme Basic (RFC 7617) encodes it or as a Bearer token (RFC 6750).
    pub fn login(&self) -> Option<Zeroizing<Vec<u8>>> {
        let (scheme, token) = std::str::from_utf8(self.authorization?).ok()?.split_once(' ')?;
        match scheme.to_ascii_lowercase().as_str() {
            "basic" => Base64::decode_vec(token.trim_start()).ok().map(Zeroizing::new),
            "bearer" => Some(Zeroizing::new(token.trim_start().into())),
            _ => None,
        }
    }
}

/// Parses the request at the start of `input`; `None` while its head is incomplete.
///
/// # Errors
/// The status to return for an invalid head. The connection cannot be used any longer.
pub fn parse(input: &[u8]) -> Result<Option<HttpRequest<'_>>, HttpStatus> {
    let head = Head::parse(input).map_err(|refusal| match refusal.status.starts_with("431") {
        true => HttpStatus::HeadTooLarge,
        false => HttpStatus::BadRequest,
    });
    let Some(head) = head? else { return Ok(None) };
    let target = without_host(head.target);
    if !target.starts_with(b"/") {
        return Err(HttpStatus::BadRequest);
    }
    let method = match head.method {
        "GET" => Method::Get,
        "HEAD" => Method::Head,
        "POST" => Method::Post,
        "DELETE" => Method::Delete,
        "PATCH" => Method::Patch,
        _ => Method::Other,
    };
    let is_read = matches!(method, Method::Get | Method::Head);
    let unmet = match (head.if_match, head.if_none_match) {
        _ if head.has_content_range && !is_read => Some(HttpStatus::BadRequest),
        (None | Some(b"*"), Some(b"*")) if is_read => Some(HttpStatus::NotModified),
        (None | Some(b"*"), known) if known != Some(b"*") => None,
        _ => Some(HttpStatus::PreconditionFailed),
    };
    Ok(Some(HttpRequest {
        method,
        target,
        authorization: head.authorization,
        host: head.host,
        unmet,
        has_origin: head.has_origin,
        is_from_console: head.is_from_console,
        has_body: head.has_body(),
        keep_alive: head.keeps_alive() && !head.has_body(),
        head_bytes: head.bytes,
        body_bytes: usize::try_from(head.body_bytes).ok().filter(|_| !head.is_chunked),
    }))
}

/// A response.
#[derive(Debug)]
pub struct HttpResponse {
    /// Its status.
    pub status: HttpStatus,
    /// Media type of the body.
    pub content_type: &'static str,
    /// The body.
    pub body: String,
}

impl HttpResponse {
    /// A response of one line of text.
    pub fn text(status: HttpStatus, line: &str) -> Self {
        Self { status, content_type: PLAIN_TEXT, body: format!("{line}\n") }
    }

    /// The bytes to send; without the body if only the head was requested.
    pub fn bytes(&self, head_only: bool, keep_alive: bool) -> Vec<u8> {
        let Self { status, content_type, body } = self;
        let mut text = String::with_capacity(512 + body.len());
        let connection = if keep_alive { "keep-alive" } else { "close" };
        write!(
            text,
            "HTTP/1.1 {}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\
             Cache-Control: no-store\r\n{BROWSER_RULES}Connection: {connection}\r\n",
            status.line(),
            body.len()
        )
        .expect("a string takes everything");
        if let HttpStatus::MethodNotAllowed(allowed) = status {
            write!(text, "Allow: {allowed}\r\n").expect("a string takes everything");
        }
        if let HttpStatus::Unauthorized(scheme) = status {
            write!(text, "WWW-Authenticate: {scheme} realm=\"ringlane\", charset=\"UTF-8\"\r\n")
                .expect("a string takes everything");
        }
        text.push_str("\r\n");
        if !head_only && *status != HttpStatus::NotModified {
            text.push_str(body);
        }
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(text: &str) -> HttpRequest<'_> {
        parse(text.as_bytes()).expect("acceptable").expect("complete")
    }

    #[test]
    fn a_request_ends_with_its_empty_line() {
        let text = "GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\nAccept: */*\r\n\r\nGET /";
        let found = request(text);
        assert_eq!((found.method, found.path()), (Method::Get, &b"/metrics"[..]));
        assert!(found.keep_alive);
        assert_eq!(&text[found.head_bytes..], "GET /");
        for end in 0..found.head_bytes {
            assert_eq!(parse(&text.as_bytes()[..end]), Ok(None), "{end}");
        }
    }

    #[test]
    fn bare_newlines_and_leading_empty_lines_are_accepted() {
        let found = request("\r\n\nHEAD / HTTP/1.0\nHost: a\n\n");
        assert_eq!(
            (found.method, found.path(), found.keep_alive),
            (Method::Head, &b"/"[..], false)
        );
    }

    #[test]
    fn the_connection_goes_on_unless_someone_objects() {
        for (fields, keep_alive) in [
            ("", true),
            ("Connection: keep-alive\r\n", true),
            ("connection:  Upgrade , CLOSE \r\n", false),
            ("Content-Length: 0\r\n", true),
            ("Content-Length: 5\r\n", false),
            ("Transfer-Encoding: chunked\r\n", false),
        ] {
            let text = format!("GET / HTTP/1.1\r\n{fields}\r\n");
            assert_eq!(request(&text).keep_alive, keep_alive, "{fields}");
        }
        assert_eq!(request("PUT / HTTP/1.1\r\n\r\n").method, Method::Other);
    }

    #[test]
    fn a_command_tells_who_sends_it() {
        let found = request("POST /a/b?c HTTP/1.1\r\nauthorization: Some one \r\n\r\n");
        assert_eq!((found.method, found.target), (Method::Post, &b"/a/b?c"[..]));
        assert_eq!((found.authorization, found.has_origin), (Some(&b"Some one"[..]), false));
        let found = request("POST / HTTP/1.1\r\nOrigin: http://a.example\r\n\r\n");
        assert_eq!((found.authorization, found.has_origin), (None, true));
    }

    #[test]
    fn a_parameter_is_found_by_its_whole_name_and_decoded() {
        let found = request("GET /key?keys=no&key=a%26b+%ff=&db= HTTP/1.1\r\n\r\n");
        assert_eq!(found.parameter("key").as_deref(), Some(&b"a&b+\xff="[..]));
        assert_eq!((found.parameter("db"), found.parameter("ey")), (Some(Vec::new()), None));
        assert_eq!(request("GET /key HTTP/1.1\r\n\r\n").parameter("key"), None);
    }

    #[test]
    fn what_is_no_http_1_is_refused() {
        for text in [
            "get a\r\n\r\n",
            "GET  / HTTP/1.1\r\n\r\n",
            "GET / HTTP/2.0\r\n\r\n",
            "GET nowhere HTTP/1.1\r\n\r\n",
            "GET / HTTP/1.1 extra\r\n\r\n",
            "GET / HTTP/1.1\r\nno colon\r\n\r\n",
            "GET / HTTP/1.1\r\nna me: x\r\n\r\n",
            "GET / HTTP/1.1\r\n: x\r\n\r\n",
            "\u{16}\u{3}\u{1}\n",
        ] {
            assert_eq!(parse(text.as_bytes()), Err(HttpStatus::BadRequest), "{text}");
        }
    }

    #[test]
    fn a_head_beyond_the_limit_is_refused_whole_or_not() {
        let long = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(HEAD_BYTES_MAX));
        assert_eq!(parse(long.as_bytes()), Err(HttpStatus::HeadTooLarge));
        assert_eq!(parse(&long.as_bytes()[..HEAD_BYTES_MAX]), Err(HttpStatus::HeadTooLarge));
        assert_eq!(parse(&long.as_bytes()[..HEAD_BYTES_MAX - 1]), Ok(None));
        assert_eq!(parse(&vec![b'\n'; HEAD_BYTES_MAX]), Err(HttpStatus::HeadTooLarge));
    }

    #[test]
    fn an_answer_tells_its_length_and_a_head_keeps_the_body_to_itself() {
        let reply = HttpResponse::text(HttpStatus::Ok, "ok");
        let whole = String::from_utf8(reply.bytes(false, true)).unwrap();
        assert!(whole.starts_with("HTTP/1.1 200 OK\r\n") && whole.ends_with("\r\n\r\nok\n"));
        assert!(whole.contains("Content-Length: 3\r\n") && whole.contains("keep-alive"));
        let head = String::from_utf8(reply.bytes(true, false)).unwrap();
        assert!(head.ends_with("Connection: close\r\n\r\n") && head.contains("Content-Length: 3"));
        let refusal =
            HttpResponse::text(HttpStatus::MethodNotAllowed("GET, HEAD"), "no").bytes(false, true);
        assert!(String::from_utf8(refusal).unwrap().contains("\r\nAllow: GET, HEAD\r\n"));
    }

    #[test]
    fn conditions_are_judged_for_pages_without_an_entity_tag() {
        for (head, unmet) in [
            ("GET / HTTP/1.1\r\nIf-None-Match: \"1\"", None),
            ("POST / HTTP/1.1\r\nIf-Match: *", None),
            ("GET / HTTP/1.1\r\nIf-None-Match: *", Some(HttpStatus::NotModified)),
            ("POST / HTTP/1.1\r\nIf-None-Match: *", Some(HttpStatus::PreconditionFailed)),
            ("PATCH / HTTP/1.1\r\nIf-Match: \"1\"", Some(HttpStatus::PreconditionFailed)),
            ("PATCH / HTTP/1.1\r\nContent-Range: bytes 0-1/9", Some(HttpStatus::BadRequest)),
        ] {
            assert_eq!(request(&format!("{head}\r\n\r\n")).unmet, unmet, "{head}");
        }
    }
}
