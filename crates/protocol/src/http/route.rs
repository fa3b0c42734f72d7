//! Routes an HTTP request: maps its method, path, parameters and conditions to an operation,
//! usually on one key.

use bumpalo::Bump;

use super::conditions;
use super::head::{Head, split, tokens};
use super::lines::FAILED_CONDITION;
use super::{HttpForm, Refusal};
use crate::hosts::FOREIGN_HOST;
use crate::numbers::{digits, sign};
use crate::{Context, MemcachedCommand, ReplyContext, ReplyForm};
use ringlane_types::request::{
    Arithmetic, Consistency, Delete, Get, Operation, Request, Store, StoreMode,
};
use ringlane_types::time::Deadline;

/// The pages of the admin port that this port serves too.
const ADMIN_PAGES: [&[u8]; 6] = [
    b"/health",
    b"/safe-to-stop",
    b"/stats",
    b"/metrics",
    b"/cluster/status",
    b"/cluster/distribution",
];

const NO_PAGE: Refusal =
    Refusal::new("404 Not Found", "no such page: use /cache/KEY, or see /openapi.json");
const NO_METHOD: Refusal = Refusal::new(
    "405 Method Not Allowed\r\nAllow: GET, HEAD, PUT, DELETE",
    "use GET, HEAD, PUT or DELETE, or POST with /cache/KEY/incr and /cache/batch",
);
const NO_METHOD_NOR_POST: Refusal = Refusal {
    status: "405 Method Not Allowed\r\nAllow: GET, HEAD, PUT, DELETE, POST",
    ..NO_METHOD
};
const FROM_PAGE: Refusal = Refusal::new("403 Forbidden", "web pages may not use the cache");
const BAD_CONDITION: Refusal = Refusal::bad_request(
    "a write takes If-Match with * or one ETag of this server; PUT also takes If-None-Match: *",
);
const BAD_TTL: Refusal =
    Refusal::bad_request("a TTL is whole seconds up to 4294967295, and goes with PUT or incr");
const BAD_DELTA: Refusal = Refusal::bad_request("by is a whole number, and goes with incr");

const BAD_BODY: Refusal = Refusal::bad_request("only PUT and a batch take a body");

/// What a request asks for.
pub(super) enum Routed<'b> {
    /// An operation on one key. A store has no value yet.
    Item(Request<'b>, ReplyContext<'b>),
    /// A batch, whose operations are in the body.
    Batch(Consistency),
    /// The OpenAPI description.
    Description,
    /// A page of the admin port.
    AdminPage,
}

/// The parameters of a request.
#[derive(Default)]
struct Parameters {
    consistency: Consistency,
    deadline: Option<Deadline>,
    /// An amount, and whether it is subtracted.
    delta: Option<(u64, bool)>,
}

/// Maps `head` to the requested operation.
///
/// # Errors
/// The error reply for a request that maps to no known operation.
pub(super) fn route<'b>(head: &Head<'b>, context: &Context<'b>) -> Result<Routed<'b>, Refusal> {
    check_sender(head, context)?;
    if head.has_content_range && matches!(head.method, "PUT" | "POST") {
        return Err(Refusal::bad_request("Content-Range is not supported: send the whole value"));
    }
    let (path, query) = split(without_host(head.target), b'?');
    let Some(key) = path.strip_prefix(b"/cache/") else { return page(path, head) };
    let parameters = Parameters::read(query, head, context)?;
    let (key, (command, operation)) = match head.method {
        "GET" | "HEAD" => (key, read(head)),
        "PUT" => (key, store(head, &parameters)?),
        "DELETE" => (key, delete(head)?),
        "POST" if key == b"batch" => return batch(head, &parameters),
        "POST" => (key.strip_suffix(b"/incr").ok_or(NO_METHOD)?, count(head, &parameters)?),
        _ if key == b"batch" || key.ends_with(b"/incr") => return Err(NO_METHOD_NOR_POST),
        _ => return Err(NO_METHOD),
    };
    let key = Some(unescape(key, context.scratch)?).filter(|key| !key.is_empty()).ok_or(NO_PAGE)?;
    let counts = matches!(operation, Operation::Arithmetic(_));
    let stores = matches!(operation, Operation::Store(_));
    if parameters.deadline.is_some() && !(stores || counts) {
        return Err(BAD_TTL);
    } else if parameters.delta.is_some() && !counts {
        return Err(BAD_DELTA);
    } else if head.has_body() && !stores {
        return Err(BAD_BODY);
    }
    let form = HttpForm::new(command, parameters.consistency, head.framing, context.limits);
    let (form, tail) = (ReplyForm::Http(form), conditions::tail(head, key, context.scratch));
    let request = context.request(key, operation);
    Ok(Routed::Item(request, ReplyContext { form, key: b"", tail }))
}

/// Whether [`route`] would return [`Routed::AdminPage`].
pub(super) fn is_admin_page(head: &Head<'_>, context: &Context<'_>) -> bool {
    let (path, _) = split(without_host(head.target), b'?');
    matches!(check_sender(head, context).and(page(path, head)), Ok(Routed::AdminPage))
}

/// Refuses what a web page has made a browser send.
#[inline(always)]
fn check_sender(head: &Head<'_>, context: &Context<'_>) -> Result<(), Refusal> {
    if head.has_origin || head.is_cross_origin {
        Err(FROM_PAGE)
    } else if !context.limits.hosts.allow(head.host) {
        Err(Refusal::new("403 Forbidden", FOREIGN_HOST))
    } else {
        Ok(())
    }
}

/// Routes a path outside `/cache/`.
#[cold]
fn page<'b>(path: &[u8], head: &Head<'_>) -> Result<Routed<'b>, Refusal> {
    let is_admin_page = ADMIN_PAGES.contains(&path);
    if !is_admin_page && path != b"/openapi.json" {
        Err(NO_PAGE)
    } else if !matches!(head.method, "GET" | "HEAD") {
        Err(Refusal::new("405 Method Not Allowed\r\nAllow: GET, HEAD", "use GET or HEAD"))
    } else if !is_admin_page {
        Ok(Routed::Description)
    } else if head.has_body() {
        Err(BAD_BODY)
    } else {
        Ok(Routed::AdminPage)
    }
}

fn batch<'b>(head: &Head<'_>, parameters: &Parameters) -> Result<Routed<'b>, Refusal> {
    let has_condition = head.if_match.or(head.if_none_match).is_some();
    if has_condition || parameters.deadline.is_some() || parameters.delta.is_some() {
        let help = "a batch takes only consistency: a ttl or a version goes into its operation";
        return Err(Refusal::bad_request(help));
    } else if !head.has_json {
        let help = "a batch has the Content-Type application/json";
        return Err(Refusal::new("415 Unsupported Media Type", help));
    }
    Ok(Routed::Batch(parameters.consistency))
}

type Asked<'b> = (MemcachedCommand, Operation<'b>);

fn read<'b>(head: &Head<'_>) -> Asked<'b> {
    let get = Get { omits_value: head.framing.omits_body, ..Get::default() };
    (MemcachedCommand::Get, Operation::Get(get))
}

fn store<'b>(head: &Head<'_>, parameters: &Parameters) -> Result<Asked<'b>, Refusal> {
    let (command, mode, compare) = match (head.if_match, head.if_none_match) {
        (None, None) => (MemcachedCommand::Set, StoreMode::Set, None),
        (None, Some(b"*")) => (MemcachedCommand::Add, StoreMode::Add, None),
        (Some(b"*"), None) => (MemcachedCommand::Replace, StoreMode::Replace, None),
        (Some(_), None) => (MemcachedCommand::Cas, StoreMode::Set, compared(head)?),
        _ => return Err(BAD_CONDITION),
    };
    let deadline = parameters.deadline.unwrap_or(Deadline::NEVER);
    let refusal_removes = command == MemcachedCommand::Set;
    let store = Store { mode, compare, deadline, refusal_removes, ..Store::set(b"") };
    Ok((command, Operation::Store(store)))
}

fn delete<'b>(head: &Head<'_>) -> Result<Asked<'b>, Refusal> {
    let delete = Delete { compare: compared(head)?, ..Delete::default() };
    Ok((MemcachedCommand::Delete, Operation::Delete(delete)))
}

/// Builds an increment or decrement. A missing counter starts at 0 and gets the TTL.
fn count<'b>(head: &Head<'_>, parameters: &Parameters) -> Result<Asked<'b>, Refusal> {
    let (delta, decrement) = parameters.delta.unwrap_or((1, false));
    let first = (if decrement { 0 } else { delta }, parameters.deadline.unwrap_or(Deadline::NEVER));
    let compare = compared(head)?;
    let create = head.if_match.is_none().then_some(first);
    let sum = Arithmetic { compare, create, ..Arithmetic::by(delta, decrement) };
    let command = if decrement { MemcachedCommand::Decr } else { MemcachedCommand::Incr };
    Ok((command, Operation::Arithmetic(sum)))
}

/// Returns the CAS token of `If-Match`, for requests that allow no other condition.
fn compared(head: &Head<'_>) -> Result<Option<u64>, Refusal> {
    match (head.if_match, head.if_none_match) {
        (_, Some(_)) => Err(BAD_CONDITION),
        (None | Some(b"*"), None) => Ok(None),
        (Some(list), None) => {
            let mut tokens = tokens(list, false);
            // A weak or foreign tag matches no version. A word without quotes is no tag.
            let refusal = if list.ends_with(b"\"") { FAILED_CONDITION } else { BAD_CONDITION };
            let first = tokens.next().ok_or(refusal)?;
            tokens.all(|it| it == first).then_some(Some(first)).ok_or(BAD_CONDITION)
        }
    }
}

impl Parameters {
    fn read(query: &[u8], head: &Head<'_>, context: &Context<'_>) -> Result<Self, Refusal> {
        let deadline = |seconds| {
            let seconds = digits(seconds).filter(|seconds| *seconds <= u32::MAX.into());
            seconds.map(|it| Deadline::from_ttl_millis(it * 1000, context.now)).ok_or(BAD_TTL)
        };
        let mut found = Self { deadline: head.ttl.map(deadline).transpose()?, ..Self::default() };
        for parameter in query.split(|&byte| byte == b'&').filter(|it| !it.is_empty()) {
            match split(parameter, b'=') {
                (b"ttl", seconds) => found.deadline = Some(deadline(seconds)?),
                (b"by", delta) => {
                    let (negative, amount) = sign(delta);
                    found.delta = Some((digits(amount).ok_or(BAD_DELTA)?, negative));
                }
                (b"consistency", name) => {
                    let help = "consistency is one, quorum, all, stale or default";
                    found.consistency =
                        Consistency::named(name).ok_or(Refusal::bad_request(help))?;
                }
                _ => {
                    return Err(Refusal::bad_request("the parameters are ttl, by and consistency"));
                }
            }
        }
        Ok(found)
    }
}

/// The path and query of a target, which a proxy may send as a whole URI.
#[inline]
pub fn without_host(target: &[u8]) -> &[u8] {
    let Some(rest) = target.strip_prefix(b"http://").or(target.strip_prefix(b"https://")) else {
        return target;
    };
    &rest[memchr::memchr2(b'/', b'?', rest).unwrap_or(rest.len())..]
}

/// Undoes percent-encoding. A stray `%` is refused, where libraries keep it: two spellings would name one key.
fn unescape<'b>(escaped: &'b [u8], scratch: &'b Bump) -> Result<&'b [u8], Refusal> {
    if !escaped.contains(&b'%') {
        return Ok(escaped);
    }
    let key = scratch.alloc_slice_fill_copy(escaped.len(), 0);
    let (mut bytes, mut length) = (escaped.iter(), 0);
    while let Some(&byte) = bytes.next() {
        let mut digit = || char::from(*bytes.next()?).to_digit(16);
        key[length] = match byte {
            b'%' => {
                let help = "a % in a key is followed by two hexadecimal digits";
                let (high, low) = digit().zip(digit()).ok_or(Refusal::bad_request(help))?;
                (high << 4 | low) as u8
            }
            byte => byte,
        };
        length += 1;
    }
    Ok(&key[..length])
}
