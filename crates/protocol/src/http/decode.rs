//! Decodes HTTP requests into `Step`s.
//!
//! Each request carries its own credentials, since a proxy sends the requests of many users over
//! one connection. If the credentials differ from those of the previous request, a login step comes
//! first. The login step and `100 Continue` consume no input: the request is parsed again
//! afterwards.

use base64ct::{Base64, Encoding};

use super::head::Head;
use super::route::{Routed, is_admin_page, route};
use super::{Framing, HttpForm, JSON, Persistence, Refusal, encode};
use crate::{
    AdminCommand, Context, ImmediateReply, MemcachedCommand, ReplyContext, ReplyForm, Step,
};
use ringlane_types::request::{Body, Consistency, Operation, Request};
use ringlane_types::users::Credentials;

mod bodies;

use bodies::Unfinished;

/// The OpenAPI description. `tests/server/http/description.rs` checks it against a server.
const DESCRIPTION: &[u8] = include_bytes!("openapi.json");
/// Maximum number of characters in a JSON error message, which may quote the input.
const COMPLAINT_CHARS_MAX: usize = 300;

const UNAUTHORIZED: Refusal = Refusal::new(
    "401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"ringlane\", charset=\"UTF-8\"",
    "log in as a user of this node, by Basic or by Bearer USER:PASSWORD",
);

const OVER_QUOTA: Refusal =
    Refusal::new("429 Too Many Requests", "this user has too many connections or requests");

/// State of one connection's decoder.
#[derive(Debug, Default)]
pub struct HttpDecoder {
    stage: DecodeStage,
    /// The stage before the last step.
    before: DecodeStage,
    /// `None` if no authentication is required.
    guard: Option<Box<Guard>>,
    unfinished: Option<Box<Unfinished>>,
}

/// The progress of the request at the start of the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum DecodeStage {
    #[default]
    New,
    /// A login was requested and has not succeeded yet.
    LoggingIn,
    /// The credentials were valid, but the user is over quota.
    OverQuota,
    /// `100 Continue` has been sent to the client.
    Continued,
    /// The connection's last request has been decoded.
    Ended,
}

/// The authentication state of a connection.
#[derive(Debug)]
struct Guard {
    admitted: Admitted,
    /// The hash of the `Authorization` header of the last login attempt.
    offered: Option<blake3::Hash>,
}

#[derive(Debug, PartialEq, Eq)]
enum Admitted {
    Nobody,
    /// The user whom the client's certificate names.
    Certified,
    /// The user of the `Authorization` header with this hash.
    Field(blake3::Hash),
    /// The same user, but the credentials must be verified again.
    Formerly,
}

impl HttpDecoder {
    /// Creates a decoder that requires a login, unless a certificate has authenticated the client.
    pub(crate) fn guarded(is_certified: bool) -> Self {
        let admitted = if is_certified { Admitted::Certified } else { Admitted::Nobody };
        Self { guard: Some(Box::new(Guard { admitted, offered: None })), ..Self::default() }
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.guard.as_ref().is_some_and(|guard| guard.admitted == Admitted::Nobody)
    }

    /// Records that the last login succeeded.
    pub(crate) fn admit(&mut self) {
        let guard = self.guard.as_mut().expect("it has asked for a login");
        assert!(self.stage == DecodeStage::LoggingIn, "nothing is read while a login is verified");
        guard.admitted = Admitted::Field(guard.offered.take().expect("it has offered a field"));
        self.stage = DecodeStage::New;
    }

    /// Refuses the last login because its user is over quota.
    pub fn refuse_for_quota(&mut self) {
        assert!(self.stage == DecodeStage::LoggingIn, "nothing is read while a login is verified");
        self.stage = DecodeStage::OverQuota;
    }

    /// Forces the next request to be verified again: passwords may have changed, or be guessed at.
    pub fn forget_password(&mut self) {
        if let Some(guard) = &mut self.guard
            && matches!(guard.admitted, Admitted::Field(_))
        {
            guard.admitted = Admitted::Formerly;
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.stage == DecodeStage::Ended && self.unfinished.is_none()
    }

    pub(crate) fn undo_step(&mut self) {
        self.stage = self.before;
    }

    pub(crate) fn is_between_commands(&self) -> bool {
        matches!(self.unfinished.as_deref(), None | Some(Unfinished::Arriving(_)))
            && self.stage != DecodeStage::Ended
    }

    pub(crate) fn forget_request(&mut self) {
        self.unfinished = None;
    }

    /// Whether the next request has had its `100 Continue`.
    pub(crate) fn has_invited_body(&self) -> bool {
        self.stage == DecodeStage::Continued
    }

    pub(crate) fn resume(&mut self, has_invited_body: bool) {
        self.stage = if has_invited_body { DecodeStage::Continued } else { DecodeStage::New };
    }

    /// Takes the next step from `input`.
    #[inline(never)]
    pub fn next<'b>(&mut self, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        if self.unfinished.is_some()
            && let Some(step) = self.go_on(input, context)
        {
            return step;
        } else if self.has_ended() {
            return Step::Close;
        }
        self.before = self.stage;
        let head = match Head::parse(input) {
            Ok(Some(head)) => head,
            Ok(None) => return Step::Incomplete,
            Err(refusal) => return self.refuse(&Head::default(), refusal, context),
        };
        if let Some(step) = self.log_in(&head, input, context) {
            return step;
        }
        self.request(&head, input, context)
    }

    /// Returns the login step or refusal for a request; `None` if its user is already logged in.
    fn log_in<'b>(
        &mut self,
        head: &Head<'b>,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Option<Step<'b>> {
        let guard = self.guard.as_mut()?;
        let hash = head.authorization.map(blake3::hash);
        if guard.admitted == hash.map_or(Admitted::Certified, Admitted::Field) {
            return None;
        }
        if self.stage == DecodeStage::OverQuota {
            return Some(self.refuse(head, OVER_QUOTA, context));
        }
        let offered = head.authorization.filter(|_| self.stage != DecodeStage::LoggingIn);
        let Some(credentials) = offered.and_then(|field| credentials(field, context)) else {
            return Some(self.without_login(head, input, context));
        };
        guard.offered = hash;
        self.stage = DecodeStage::LoggingIn;
        let command = MemcachedCommand::Noop;
        let consistency = Consistency::Configured;
        let form = HttpForm::new(command, consistency, head.framing, context.limits);
        Some(Step::Admin {
            consumed: 0,
            command: AdminCommand::LogIn { credentials, client_name: None },
            reply_context: ReplyContext::plain(ReplyForm::Http(form)),
        })
    }

    /// The step of a request without valid credentials. The admin port decides about its pages,
    /// because anyone may read the bare health status.
    #[cold]
    fn without_login<'b>(
        &mut self,
        head: &Head<'b>,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        match is_admin_page(head, context) {
            true => self.admin_page(head, input, false, context),
            false => self.refuse(head, UNAUTHORIZED, context),
        }
    }

    #[cold]
    fn admin_page<'b>(
        &mut self,
        head: &Head<'b>,
        input: &'b [u8],
        is_logged_in: bool,
        context: &Context<'b>,
    ) -> Step<'b> {
        self.end_request(head.framing);
        let command = MemcachedCommand::Stats;
        let consistency = Consistency::Configured;
        let form = HttpForm::new(command, consistency, head.framing, context.limits);
        Step::Admin {
            consumed: head.bytes,
            command: AdminCommand::Page { head: &input[..head.bytes], is_logged_in },
            reply_context: ReplyContext::plain(ReplyForm::Http(form)),
        }
    }

    fn request<'b>(&mut self, head: &Head<'b>, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
        let body = &input[head.bytes..];
        let (mut request, reply_context) = match route(head, context) {
            Ok(Routed::Item(request, reply_context)) => (request, reply_context),
            Ok(Routed::Batch(consistency)) => {
                return self.begin_batch(consistency, head, body, context);
            }
            Ok(Routed::Description) => return self.send_json(head, DESCRIPTION, context),
            Ok(Routed::AdminPage) => return self.admin_page(head, input, true, context),
            Err(refusal) => return self.refuse(head, refusal, context),
        };
        let mut consumed = head.bytes;
        if let Operation::Store(store) = &mut request.operation {
            if head.has_json || head.is_chunked {
                return self.store_whole((request, reply_context), head, body, context);
            } else if !context.limits.item_fits(request.key.len(), 0, head.body_bytes) {
                return self.refuse_value(request, reply_context, head, head.body_bytes);
            } else if let Some(step) = self.invite_body(head) {
                return step;
            } else if let Some(value) = body.get(..head.body_bytes as usize) {
                store.value = Body::Bytes(value);
                consumed += value.len();
            } else if head.body_bytes >= context.limits.body_bytes_streamed.into() {
                self.end_request(head.framing);
                let value_bytes = head.body_bytes as u32;
                return Step::StoreHeader {
                    consumed,
                    request,
                    reply_context,
                    value_bytes,
                    trailer_bytes: 0,
                };
            } else {
                return Step::Incomplete;
            }
        }
        self.end_request(head.framing);
        Step::Request { consumed, request, reply_context, skip: 0 }
    }

    /// Returns the `100 Continue` step, if the client still waits for it.
    fn invite_body<'b>(&mut self, head: &Head<'_>) -> Option<Step<'b>> {
        self.is_awaited(head).then(|| {
            self.stage = DecodeStage::Continued;
            let reply = ImmediateReply::Bytes(b"HTTP/1.1 100 Continue\r\n\r\n");
            Step::Reply { consumed: 0, reply, skip: 0 }
        })
    }

    /// Whether the client waits for `100 Continue`.
    fn is_awaited(&self, head: &Head<'_>) -> bool {
        head.expects_continue && self.stage != DecodeStage::Continued
    }

    /// The step for a store whose value, of at least this many bytes, is too long. The store still
    /// executes, to remove the old value.
    #[cold]
    fn refuse_value<'b>(
        &mut self,
        mut request: Request<'b>,
        mut reply_context: ReplyContext<'b>,
        head: &Head<'_>,
        value_bytes: u64,
    ) -> Step<'b> {
        let (framing, skip) = self.end_without_body(head);
        if let (Operation::Store(store), ReplyForm::Http(form)) =
            (&mut request.operation, &mut reply_context.form)
        {
            store.value = Body::Refused(value_bytes);
            form.framing = framing;
        }
        Step::Request { consumed: head.bytes, request, reply_context, skip }
    }

    #[cold]
    fn refuse<'b>(&mut self, head: &Head<'_>, refusal: Refusal, context: &Context<'b>) -> Step<'b> {
        let Refusal { status, sentence } = refusal;
        self.reply(head, context, |framing, out| encode::refuse(status, sentence, framing, out))
    }

    /// Refuses a request whose JSON body is invalid.
    fn refuse_json<'b>(&mut self, head: &Head<'_>, why: &str, context: &Context<'b>) -> Step<'b> {
        let why: String = why.chars().take(COMPLAINT_CHARS_MAX).collect();
        self.reply(head, context, |framing, out| {
            encode::refuse(Refusal::BAD_REQUEST, &why, framing, out)
        })
    }

    #[cold]
    fn send_json<'b>(&mut self, head: &Head<'_>, body: &[u8], context: &Context<'b>) -> Step<'b> {
        self.reply(head, context, |framing, out| encode::page("200 OK", JSON, body, framing, out))
    }

    /// The step of a request that needs no item.
    fn reply<'b>(
        &mut self,
        head: &Head<'_>,
        context: &Context<'b>,
        write: impl FnOnce(Framing, &mut Vec<u8>),
    ) -> Step<'b> {
        let (framing, skip) = self.end_without_body(head);
        let mut bytes = Vec::new();
        write(framing, &mut bytes);
        let reply = ImmediateReply::Bytes(context.scratch.alloc_slice_copy(&bytes));
        Step::Reply { consumed: head.bytes.max(1), reply, skip }
    }

    /// Ends a request whose body is not needed. Returns the framing of the reply and the number of
    /// bytes to drop. A client that waits for `100 Continue` may or may not send the body, so the
    /// following input cannot be parsed.
    fn end_without_body(&mut self, head: &Head<'_>) -> (Framing, u64) {
        let is_in_doubt = self.is_awaited(head) && head.has_body();
        let (framing, skip) = match is_in_doubt {
            true => (Framing { persistence: Persistence::Close, ..head.framing }, 0),
            false => (head.framing, head.body_bytes),
        };
        let has_chunks = head.is_chunked && !is_in_doubt;
        self.unfinished = has_chunks.then(|| Box::new(Unfinished::Dropped(Default::default())));
        self.end_request(framing);
        (framing, skip)
    }

    fn end_request(&mut self, framing: Framing) {
        let ends = framing.persistence == Persistence::Close;
        self.stage = if ends { DecodeStage::Ended } else { DecodeStage::New };
    }
}

/// Parses `USER:PASSWORD` from an `Authorization` header: Basic (RFC 7617) or Bearer (RFC 6750).
fn credentials<'b>(field: &'b [u8], context: &Context<'b>) -> Option<Credentials<'b>> {
    let (scheme, token) = field.split_at(memchr::memchr(b' ', field)?);
    let token = token.trim_ascii_start();
    let login = if scheme.eq_ignore_ascii_case(b"basic") {
        Base64::decode(token, context.scratch.alloc_slice_fill_copy(token.len(), 0)).ok()?
    } else {
        scheme.eq_ignore_ascii_case(b"bearer").then_some(token)?
    };
    Some(Credentials::of_login(login))
}
