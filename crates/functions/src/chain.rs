//! Evaluates the [links](Link) of a chain: the dependent requests into which a command such as
//! RENAME or MSETNX is split inside a transaction.
//!
//! The same logic applies whether a node's cores execute the requests in sequence or a cluster's
//! coordinator does.

use super::combine_bits;
use ringlane_types::call::{Arguments, BitOperation, Call, KeyCommand};
use ringlane_types::data::DataItem;
use ringlane_types::request::{Body, Delete, Get, Operation, Request, Response, Store};
use ringlane_types::time::Deadline;
use ringlane_types::transaction::{Link, LinkKind};

/// Executes a request, and passes its response to the callback.
pub trait Execute: FnMut(&Request<'_>, &mut dyn FnMut(&Response<'_>)) {}

impl<F: FnMut(&Request<'_>, &mut dyn FnMut(&Response<'_>))> Execute for F {}

/// What the links of a chain have found so far.
#[derive(Clone, Debug, Default)]
pub struct Chain {
    has_ended: bool,
    carried: Option<Vec<u8>>,
    origin: Origin,
}

/// What the bytes are that a chain carries.
#[derive(Clone, Copy, Debug, Default)]
enum Origin {
    /// Combined bits.
    #[default]
    Bits,
    /// A string with these flags and this deadline.
    String(u32, Deadline),
    /// The copy of a collection.
    Collection,
}

const READ: Operation<'static> = Operation::Get(Get { omits_value: false, ..Get::INSPECT });

impl Chain {
    /// Bytes that it carries.
    pub fn bytes(&self) -> usize {
        self.carried.as_ref().map_or(0, Vec::len)
    }

    /// Does what the next link is there for, and calls `reply` once.
    pub fn follow(
        &mut self,
        (link, request): (Link, &Request<'_>),
        mut execute: impl Execute,
        mut reply: impl FnMut(&Response<'_>),
    ) {
        if link.is_first {
            *self = Self::default();
        }
        if self.has_ended {
            return reply(&Response::Miss);
        }
        let mut decision = None;
        let mut decide = |response: &Response<'_>| {
            // Only the removal of the source may follow a store.
            decision = Some(!matches!(response, Response::Stored { .. }));
            reply(response);
        };
        match link.kind {
            LinkKind::Take => self.take(request, execute, &mut decide),
            LinkKind::Bits(operation) => self.combine(operation, request, execute, &mut decide),
            LinkKind::Put => self.put(request, execute, &mut decide),
            LinkKind::Vacant => {
                let look = Request { operation: Operation::Get(Get::INSPECT), ..*request };
                execute(&look, &mut |response| {
                    if !matches!(response, Response::Miss) {
                        decide(&Response::NotStored);
                    }
                });
            }
            LinkKind::Then => execute(request, &mut |response| {
                if !is_done(response) {
                    decide(response);
                }
            }),
            LinkKind::Pop => execute(request, &mut |response| match *response {
                Response::Miss | Response::NotFound => {}
                Response::Data(mut data) => {
                    if !matches!(data.next(), Some(DataItem::Null | DataItem::List(0))) {
                        decide(response);
                    }
                }
                _ => decide(response),
            }),
        }
        match decision {
            Some(ends) => self.has_ended = ends,
            None => reply(&Response::Miss),
        }
    }

    fn take(
        &mut self,
        request: &Request<'_>,
        mut execute: impl Execute,
        decide: &mut impl FnMut(&Response<'_>),
    ) {
        let mut is_collection = false;
        execute(&Request { operation: READ, ..*request }, &mut |response| match response {
            Response::Hit(hit) => {
                self.carried = Some(hit.value.to_vec());
                self.origin = Origin::String(hit.flags, hit.deadline);
            }
            Response::WrongType => is_collection = true,
            _ => decide(&Response::NotFound),
        });
        if !is_collection {
            return;
        }
        let operation = Operation::Call(Call::new(KeyCommand::CopyOut, Arguments(b"")));
        execute(&Request { operation, ..*request }, &mut |response| {
            if let Response::Data(mut data) = *response
                && let Some(DataItem::Bytes(copy)) = data.next()
            {
                let mut list = Vec::new();
                Arguments::push(&mut list, copy);
                (self.carried, self.origin) = (Some(list), Origin::Collection);
            } else {
                decide(response);
            }
        });
    }

    fn combine(
        &mut self,
        operation: BitOperation,
        request: &Request<'_>,
        mut execute: impl Execute,
        decide: &mut impl FnMut(&Response<'_>),
    ) {
        // Another node may send any links.
        if operation == BitOperation::Not || !matches!(self.origin, Origin::Bits) {
            *self = Self::default();
        }
        execute(&Request { operation: READ, ..*request }, &mut |response| match response {
            Response::Hit(hit) => combine_bits(operation, &mut self.carried, &hit.value.to_vec()),
            Response::Miss => combine_bits(operation, &mut self.carried, b""),
            _ => decide(response),
        });
    }

    fn put(
        &mut self,
        request: &Request<'_>,
        mut execute: impl Execute,
        decide: &mut impl FnMut(&Response<'_>),
    ) {
        let (Operation::Store(store), Some(carried)) = (request.operation, self.carried.take())
        else {
            return decide(&Response::NotFound);
        };
        let value = Body::Bytes(&carried);
        let operation = match self.origin {
            Origin::Bits if carried.is_empty() => Operation::Delete(Delete::default()),
            Origin::Bits => Operation::Store(Store { value, ..store }),
            Origin::String(flags, deadline) => {
                Operation::Store(Store { value, flags, deadline, ..store })
            }
            Origin::Collection => {
                Operation::Call(Call::new(KeyCommand::CopyIn, Arguments(&carried)))
            }
        };
        let stored = Response::Stored { cas: 0, value_bytes: carried.len() as u32 };
        execute(&Request { operation, ..*request }, &mut |response| {
            decide(if is_done(response) { &stored } else { response });
        });
    }
}

/// Whether a store or a deletion has left its key as it was meant to.
fn is_done(response: &Response<'_>) -> bool {
    matches!(response, Response::Stored { .. } | Response::Deleted | Response::NotFound)
}
