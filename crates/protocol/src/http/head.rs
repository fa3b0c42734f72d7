//! Parses the request line and the relevant headers of a request to the HTTP cache port or the
//! admin port, and finds where they end.
//!
//! Any input that could make a proxy and this node disagree about the end of a request is rejected,
//! and closes the connection (RFC 9112, section 6.3).

use super::{Framing, JSON, Persistence, RAW, Refusal};
use crate::numbers::digits;

/// Maximum bytes of the request line and headers.
pub const HEAD_BYTES_MAX: usize = 8 << 10;
/// Maximum number of headers.
const FIELDS_MAX: usize = 64;

const MALFORMED: Refusal = Refusal::bad_request("not a valid HTTP/1 request");
const TOO_LARGE: Refusal = Refusal::new(
    "431 Request Header Fields Too Large",
    "the head of a request has at most 8 KiB and 64 fields",
);
const UNKNOWN_CODING: Refusal =
    Refusal::new("501 Not Implemented", "the only Transfer-Encoding is chunked");

/// A parsed request line and headers.
#[derive(Debug, Default)]
#[expect(missing_docs, reason = "the others are the fields of the same name")]
pub struct Head<'b> {
    /// The length of the request line and headers.
    pub bytes: usize,
    pub method: &'b str,
    /// The path, with a query if there is one.
    pub target: &'b [u8],
    pub(super) framing: Framing,
    /// The length of the body; 0 if it is chunked.
    pub body_bytes: u64,
    pub is_chunked: bool,
    /// Whether a PUT or POST has a JSON `Content-Type`.
    pub has_json: bool,
    /// Whether the client waits for `100 Continue` before it sends the body.
    pub expects_continue: bool,
    /// Whether the request has an `Origin` header, which browsers add for web pages.
    pub has_origin: bool,
    /// Whether `Sec-Fetch-Site` attributes the request to another origin, as for an `<img>`.
    pub is_cross_origin: bool,
    /// Whether the request has the header `Ringlane-Console`.
    pub is_from_console: bool,
    pub has_content_range: bool,
    pub host: Option<&'b [u8]>,
    pub authorization: Option<&'b [u8]>,
    pub if_match: Option<&'b [u8]>,
    pub if_none_match: Option<&'b [u8]>,
    pub range: Option<&'b [u8]>,
    pub if_range: Option<&'b [u8]>,
    pub ttl: Option<&'b [u8]>,
}

impl<'b> Head<'b> {
    /// Parses the head at the start of `input`; `None` until the head is complete.
    ///
    /// # Errors
    /// The error reply for an invalid head. The input after such a head cannot be parsed.
    pub fn parse(input: &'b [u8]) -> Result<Option<Self>, Refusal> {
        let allowed = &input[..input.len().min(HEAD_BYTES_MAX)];
        let mut fields = [const { std::mem::MaybeUninit::uninit() }; FIELDS_MAX];
        let mut request = httparse::Request::new(&mut []);
        let bytes = match request.parse_with_uninit_headers(allowed, &mut fields) {
            Ok(httparse::Status::Complete(bytes)) => bytes,
            Ok(httparse::Status::Partial) if allowed.len() < HEAD_BYTES_MAX => return Ok(None),
            Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
                return Err(TOO_LARGE);
            }
            Err(_) => return Err(MALFORMED),
        };
        let (method, target) = request.method.zip(request.path).ok_or(MALFORMED)?;
        let is_current = request.version == Some(1);
        let persistence = if is_current { Persistence::Open } else { Persistence::Close };
        let framing = Framing { omits_body: method == "HEAD", is_json: false, persistence };
        let mut head =
            Self { bytes, method, target: target.as_bytes(), framing, ..Self::default() };
        let (mut length, mut coding, mut media_type, mut connection) = (None, None, None, None);
        for &httparse::Header { name, value } in request.headers.iter() {
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            let place = match () {
                () if is("host") => &mut head.host,
                () if is("content-length") => &mut length,
                () if is("connection") => &mut connection,
                () if is("authorization") => &mut head.authorization,
                () if is("if-match") => &mut head.if_match,
                () if is("if-none-match") => &mut head.if_none_match,
                () if is("ringlane-ttl") => &mut head.ttl,
                () if is("transfer-encoding") => &mut coding,
                () if is("content-type") => &mut media_type,
                () if is("range") => &mut head.range,
                () if is("if-range") => &mut head.if_range,
                () => {
                    head.framing.is_json |= is("accept") && prefers_json(value);
                    head.has_origin |= is("origin");
                    head.is_cross_origin |= is("sec-fetch-site") && value.ends_with(b"-site");
                    head.is_from_console |= is("ringlane-console");
                    head.has_content_range |= is("content-range");
                    head.expects_continue |= is_current && is("expect");
                    continue;
                }
            };
            if place.replace(value).is_some() {
                return Err(Refusal::bad_request("a field is given twice"));
            }
        }
        head.body_bytes = length.map_or(Some(0), digits).ok_or(MALFORMED)?;
        head.is_chunked = match coding {
            None => false,
            Some(_) if length.is_some() || !is_current => return Err(MALFORMED),
            Some(coding) if coding.eq_ignore_ascii_case(b"chunked") => true,
            Some(_) => return Err(UNKNOWN_CODING),
        };
        head.has_json =
            media_type.is_some_and(|it| names(it, JSON)) && matches!(method, "PUT" | "POST");
        head.framing.is_json = (head.framing.is_json || head.has_json) && !head.framing.omits_body;
        let options = || connection.unwrap_or_default().split(|&byte| byte == b',');
        let has = |wanted: &[u8]| options().any(|it| it.trim_ascii().eq_ignore_ascii_case(wanted));
        if has(b"close") {
            head.framing.persistence = Persistence::Close;
        } else if !is_current && has(b"keep-alive") {
            head.framing.persistence = Persistence::KeepAlive;
        }
        Ok(Some(head))
    }

    /// Whether the client may send another request on the connection.
    pub fn keeps_alive(&self) -> bool {
        self.framing.persistence != Persistence::Close
    }

    /// Whether a body follows.
    pub fn has_body(&self) -> bool {
        self.body_bytes > 0 || self.is_chunked
    }
}

/// Splits `bytes` at the first `separator`.
pub(super) fn split(bytes: &[u8], separator: u8) -> (&[u8], &[u8]) {
    memchr::memchr(separator, bytes).map_or((bytes, &[]), |at| (&bytes[..at], &bytes[at + 1..]))
}

/// The CAS token that an entity tag stands for, if it is one of ours.
pub(super) fn token(tag: &[u8]) -> Option<u64> {
    let quoted = tag.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    digits(quoted).filter(|token| *token != 0 && quoted.len() <= 20)
}

/// The CAS tokens in a list of entity tags. Weak tags count only if `is_weak_enough`.
pub(super) fn tokens(list: &[u8], is_weak_enough: bool) -> impl Iterator<Item = u64> {
    list.split(|&byte| byte == b',').map(<[u8]>::trim_ascii).filter_map(move |tag| {
        token(tag.strip_prefix(b"W/").filter(|_| is_weak_enough).unwrap_or(tag))
    })
}

/// Whether `media_type` is `wanted`, ignoring parameters.
fn names(media_type: &[u8], wanted: &str) -> bool {
    split(media_type, b';').0.trim_ascii().eq_ignore_ascii_case(wanted.as_bytes())
}

/// Whether an `Accept` header weights JSON above raw values. Wildcards count for neither.
fn prefers_json(accept: &[u8]) -> bool {
    let weight = |wanted| -> Option<f32> {
        let found = accept.split(|&byte| byte == b',').find(|it| names(it, wanted))?;
        let mut parameters = found.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
        match parameters.find_map(|it| it.strip_prefix(b"q=")) {
            Some(weight) => std::str::from_utf8(weight).ok()?.parse().ok(),
            None => Some(1.0),
        }
    };
    accept.len() >= JSON.len() && weight(JSON).unwrap_or(0.0) > weight(RAW).unwrap_or(0.0)
}
