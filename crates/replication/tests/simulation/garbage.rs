//! Sends a replica arbitrary messages and terms, none of which may break one of its rules.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::world::members;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{NodeId, Term};
use ringlane_replication::protocol::{
    Body, Change, CopyScope, Effects, Event, Limits, Message, NotStored, PartOutcome, PartQuery,
    Progress, Replica, Start,
};

/// The other nodes and the store. Their numbers are small, so that they often fit the replica's state.
struct Chaos {
    random: Xoshiro256PlusPlus,
    session: u64,
}

impl Chaos {
    fn below(&mut self, end: u64) -> u64 {
        self.random.random_range(0..end)
    }

    /// A position that [`Message::read`] accepts in this `term`.
    fn position(&mut self, term: u64) -> Position {
        Position { term: term.saturating_sub(self.below(2)), index: self.below(4) }
    }

    fn optional(&mut self, term: u64) -> Option<Position> {
        (self.below(4) > 0).then(|| self.position(term))
    }

    fn progress(&mut self, term: u64) -> Progress {
        let data = self.optional(term);
        Progress { data, bound: self.optional(term), fallback: self.optional(term) }
    }

    fn body(&mut self, term: u64) -> Body<'static> {
        let session = self.session + self.below(4) / 3;
        let number = self.below(2);
        let position = self.position(term);
        let records = b"records";
        match self.below(14) {
            0 => Body::Fence(number),
            1 => Body::Lead,
            2 => Body::Subscribe {
                session,
                held: self.optional(term),
                from: self.optional(term),
                keys: b"",
            },
            3 => Body::Rewind { session, to: position },
            4 => Body::Accept { session, end: position, copy: CopyScope::Nothing },
            5 => Body::Accept {
                session,
                end: position,
                copy: [CopyScope::Keys, CopyScope::All][number as usize],
            },
            6 => Body::Entry { session, position, records },
            7 => Body::Part {
                session,
                number,
                index: position.index,
                is_last: self.below(2) == 0,
                records,
            },
            8 => Body::Failed { session },
            9 => Body::Stored(position),
            10 => Body::Confirm(number),
            11 => Body::Confirmed(self.below(4)),
            _ => Body::Promise { request: number, progress: self.progress(term) },
        }
    }

    fn term(&mut self, number: u64) -> Term {
        let write = 1 + self.below(3) as usize;
        let former = (self.below(4) == 0).then(|| members(1..4, 2, 2));
        let members = members(0..3, write, 4 - write);
        let leader = NodeId(self.below(2));
        Term { number, leader, members, former, forgotten: Vec::new(), learner: None }
    }
}

impl Effects for Chaos {
    fn send(&mut self, _to: NodeId, message: &Message<'_>) {
        if let Body::Subscribe { session, .. } = message.body {
            self.session = session;
        }
    }

    fn is_linked(&self, _node: NodeId) -> bool {
        true
    }

    fn has_capacity(&mut self, _to: NodeId) -> bool {
        self.below(4) > 0
    }

    fn store(&mut self, change: Change<'_>, _progress: Progress) -> Result<(), NotStored> {
        let has_failed = matches!(change, Change::Apply(_)) && self.below(4) == 0;
        if has_failed { Err(NotStored) } else { Ok(()) }
    }

    fn add_keys(&mut self, _records: &[u8], _keys: &mut Vec<u8>) -> bool {
        self.below(4) > 0
    }

    fn read_part(&mut self, _query: PartQuery<'_>, _part: &mut Vec<u8>) -> PartOutcome {
        PartOutcome::Last
    }

    fn report(&mut self, _event: Event) {}
}

#[test]
fn no_message_and_no_stored_progress_breaks_a_rule() {
    for seed in 0..2000 {
        let chaos = &mut Chaos { random: Xoshiro256PlusPlus::seed_from_u64(seed), session: 0 };
        let start =
            Start { node: NodeId(0), term: 1, progress: chaos.progress(1), first_session: 0 };
        let limits = Limits { backlog_bytes_max: 100, uncommitted_bytes_max: 1000 };
        let mut replica = Replica::new(start, limits);
        // Requests that have begun go on while their leader is elected again.
        let mut is_executing = false;
        for _ in 0..300 {
            let term = replica.promised() + chaos.below(40) / 39;
            let from = NodeId(1 + chaos.below(3));
            is_executing |= replica.may_execute();
            match chaos.below(40) {
                step @ 0..3 => {
                    let term = chaos.term(term + step / 2);
                    is_executing &= !replica.is_deposed_by(&term);
                    replica.on_term(&term, chaos);
                }
                3 => replica.on_link(from, chaos),
                4..8 => replica.on_stored(replica.progress(), chaos),
                8..12 if is_executing => _ = replica.append(vec![0; 10], chaos),
                12 if is_executing => _ = replica.confirm_reads(chaos),
                _ => {
                    is_executing &= term == replica.promised();
                    replica.on_message(from, &Message { term, body: chaos.body(term) }, chaos);
                }
            }
            replica.check_invariants();
        }
    }
}
