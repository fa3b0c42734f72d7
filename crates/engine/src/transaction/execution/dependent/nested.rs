//! Such commands within a script, where each is a program. None waits.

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
use ringlane_types::data::Data;
use ringlane_types::program::{Ask, Program, ProgramContext, ProgramStep, Told};
use ringlane_types::request::{Request, Response};
use ringlane_types::transaction::Link;

/// The program that performs a step of a script's decoder, and the form of its answer.
pub(crate) fn nested_program(
    step: &Step<'_>,
    decoder: &RespDecoder,
    context: &Context<'_>,
) -> Result<(Box<dyn Program>, ReplyForm), &'static str> {
    const NOT_ALLOWED: &str = "ERR This command is not allowed from script";
    let (Step::Transaction { reply, .. } | Step::Admin { reply, .. }) = step else {
        return Err(NOT_ALLOWED);
    };
    let chained = match Dependent::on_keys(step).ok_or(NOT_ALLOWED)? {
        Dependent::Program(call) => return Ok((ringlane_programs::start(call), reply.form)),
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
    let form = RespForm::new(form_of(reply).command, true);
    let is_transfer = matches!(chained, Chained::Transfer(_));
    let program = ChainProgram {
        links,
        chain: Chain::default(),
        responses: Vec::new(),
        request: Vec::new(),
        decision: None,
        is_refused: false,
        told: if is_transfer { Told::As(event_of(form.command)) } else { Told::AsUsual },
        answering: (matches!(chained, Chained::Pop(_)), form),
        answer: Vec::new(),
    };
    Ok((Box::new(program), reply.form))
}

/// A chain as a program. A link cannot wait for a response, so it is followed anew whenever one has come, until it
/// has all that it asks for.
#[derive(Debug)]
struct ChainProgram {
    /// Those that are still to be followed, with their requests.
    links: VecDeque<(Link, Vec<u8>)>,
    chain: Chain,
    /// What the first of them has been answered so far, and what it has asked for last.
    responses: Vec<Vec<u8>>,
    request: Vec<u8>,
    /// The response that decides the command, and its key.
    decision: Option<(Vec<u8>, Vec<u8>)>,
    /// It has asked for a key that the script does not have.
    is_refused: bool,
    told: Told,
    /// Whether it pops, and the form of its answer.
    answering: (bool, RespForm),
    answer: Vec<u8>,
}

impl Program for ChainProgram {
    fn next(&mut self, _: &ProgramContext) -> ProgramStep<'_> {
        // A link would take this for a key that is missing, or for one that is there.
        if self.is_refused {
            return ProgramStep::Done(Response::Data(Data(UNDECLARED)));
        }
        let Some((link, request)) = self.links.front() else {
            let decision =
                self.decision.as_ref().map(|(response, key)| (response.clone(), &key[..]));
            let Some(response) = super::answer_chain(self.answering, decision, &mut self.answer)
            else {
                return ProgramStep::Done(Response::Data(Data(&self.answer)));
            };
            self.answer = response;
            return ProgramStep::Done(codec::decode_response(&self.answer).expect(OWN));
        };
        let request = codec::decode_request(request).expect(OWN);
        let (mut chain, mut responses) = (self.chain.clone(), self.responses.iter());
        let (mut wanted, mut decision) = (None, None);
        let perform =
            |request: &Request<'_>, show: &mut dyn FnMut(&Response<'_>)| match responses.next() {
                Some(response) => show(&codec::decode_response(response).expect(OWN)),
                None => wanted = Some(encoded_request(request)),
            };
        chain.follow((*link, &request), perform, |response| {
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
                told: self.told,
            });
        }
        (self.chain, self.decision) = (chain, self.decision.take().or(decision));
        self.links.pop_front();
        self.responses.clear();
        ProgramStep::Worked(1 + crate::quantum::of_input(self.chain.bytes()))
    }

    fn answered(&mut self, response: &Response<'_>) {
        self.is_refused = matches!(response, Response::Data(Data(UNDECLARED)));
        self.responses.push(encoded(response));
    }
}
