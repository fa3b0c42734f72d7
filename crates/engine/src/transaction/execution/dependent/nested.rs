//! Runs the multi-key and blocking commands that a Lua script calls, each as a program that never
//! blocks.

use std::collections::VecDeque;

use super::{Chained, Dependent, form_of};
use crate::defer::encoded as encoded_request;
use crate::transaction::OWN;
use crate::transaction::messages::encoded;
use crate::transaction::program::UNDECLARED;
use crate::transaction::transfer::event_of;
use ringlane_functions::Chain;
use ringlane_protocol::resp::{RespDecoder, RespForm};
use ringlane_protocol::{Context, ReplyForm, Step};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::program::{Ask, EventOverride, Program, ProgramContext, ProgramStep};
use ringlane_types::request::{Request, Response};
use ringlane_types::transaction::Link;

/// Returns the program that executes a step from a script's decoder, and the form of its reply.
pub(crate) fn nested_program(
    step: &Step<'_>,
    decoder: &RespDecoder,
    context: &Context<'_>,
) -> Result<(Box<dyn Program>, ReplyForm), &'static str> {
    const NOT_ALLOWED: &str = "ERR This command is not allowed from script";
    let (Step::Transaction { reply_context, .. } | Step::Admin { reply_context, .. }) = step else {
        return Err(NOT_ALLOWED);
    };
    let chained = match Dependent::on_keys(step).ok_or(NOT_ALLOWED)? {
        Dependent::Program(call) => {
            return Ok((ringlane_programs::start(call), reply_context.form));
        }
        Dependent::Chain(chained) => chained,
        _ => return Err(NOT_ALLOWED),
    };
    let (mut links, mut is_permitted) = (VecDeque::new(), true);
    chained.links(decoder.database(), context, |kind, request| {
        is_permitted &= decoder.permits_database(request.hash.database());
        links.push_back((Link { kind, is_first: links.is_empty() }, encoded_request(&request)));
    });
    if !is_permitted {
        return Err("NOPERM this user has no permissions for the database");
    }
    let form = RespForm::new(form_of(reply_context).command, true);
    let is_transfer = matches!(chained, Chained::Transfer(_));
    let program = ChainProgram {
        links,
        chain: Chain::default(),
        responses: Vec::new(),
        request: Vec::new(),
        decision: None,
        is_refused: false,
        reported: if is_transfer {
            EventOverride::As(event_of(form.command))
        } else {
            EventOverride::AsUsual
        },
        replying: (matches!(chained, Chained::Pop(_)), form),
        reply: Vec::new(),
    };
    Ok((Box::new(program), reply_context.form))
}

/// A chain as a program. A link cannot wait for a response, so the link is replayed after each
/// response until all its requests have one.
#[derive(Debug)]
struct ChainProgram {
    /// Those that are still to be followed, with their requests.
    links: VecDeque<(Link, Vec<u8>)>,
    chain: Chain,
    /// The responses that the first link has received so far, and its latest request.
    responses: Vec<Vec<u8>>,
    request: Vec<u8>,
    /// The response that decides the command, and its key.
    decision: Option<(Vec<u8>, Vec<u8>)>,
    /// It has asked for a key that the script does not have.
    is_refused: bool,
    reported: EventOverride,
    /// Whether the command pops, and the form of its reply.
    replying: (bool, RespForm),
    reply: Vec<u8>,
}

impl Program for ChainProgram {
    fn next(&mut self, _: &ProgramContext) -> ProgramStep<'_> {
        // A link would take this for a key that is missing, or for one that is there.
        if self.is_refused {
            return ProgramStep::Done(Response::Data(EncodedResp(UNDECLARED)));
        }
        let Some((link, request)) = self.links.front() else {
            let decision =
                self.decision.as_ref().map(|(response, key)| (response.clone(), &key[..]));
            let Some(response) = super::reply_to_chain(self.replying, decision, &mut self.reply)
            else {
                return ProgramStep::Done(Response::Data(EncodedResp(&self.reply)));
            };
            self.reply = response;
            return ProgramStep::Done(codec::decode_response(&self.reply).expect(OWN));
        };
        let request = codec::decode_request(request).expect(OWN);
        let (mut chain, mut responses) = (self.chain.clone(), self.responses.iter());
        let (mut wanted, mut decision) = (None, None);
        let execute =
            |request: &Request<'_>, visit: &mut dyn FnMut(&Response<'_>)| match responses.next() {
                Some(response) => visit(&codec::decode_response(response).expect(OWN)),
                None => wanted = Some(encoded_request(request)),
            };
        chain.follow((*link, &request), execute, |response| {
            let decides = !matches!(response, Response::Miss);
            decision = decides.then(|| (encoded(response), request.key.to_vec()));
        });
        if let Some(wanted) = wanted {
            self.request = wanted;
            let Request { key, hash, operation } = codec::decode_request(&self.request).expect(OWN);
            return ProgramStep::Ask(Ask {
                key,
                database: Some(hash.database()),
                operation,
                reported: self.reported,
            });
        }
        (self.chain, self.decision) = (chain, self.decision.take().or(decision));
        self.links.pop_front();
        self.responses.clear();
        ProgramStep::Worked(1 + crate::quantum::of_input(self.chain.bytes()))
    }

    fn replied(&mut self, response: &Response<'_>) {
        self.is_refused = matches!(response, Response::Data(EncodedResp(UNDECLARED)));
        self.responses.push(encoded(response));
    }
}
