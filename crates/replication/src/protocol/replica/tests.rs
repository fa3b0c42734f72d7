//! What a leader does with claims that cannot be true.

use super::*;
use crate::protocol::{Change, CopyScope, NotStored, PartOutcome, PartQuery};
use ringlane_cluster_types::term::Members;

const ME: NodeId = NodeId(0);
const PEER: NodeId = NodeId(1);

/// Takes all messages and changes.
struct Sink;

impl Effects for Sink {
    fn send(&mut self, _to: NodeId, _message: &Message<'_>) {}

    fn is_linked(&self, _node: NodeId) -> bool {
        true
    }

    fn has_capacity(&mut self, _to: NodeId) -> bool {
        true
    }

    fn store(&mut self, _change: Change<'_>, _progress: Progress) -> Result<(), NotStored> {
        Ok(())
    }

    fn add_keys(&mut self, _records: &[u8], _keys: &mut Vec<u8>) -> bool {
        true
    }

    fn read_part(&mut self, _query: PartQuery<'_>, _part: &mut Vec<u8>) -> PartOutcome {
        PartOutcome::Last
    }

    fn report(&mut self, _event: Event) {}
}

/// A term that the first of `nodes` leads, and whose election needs all of them.
fn term(number: u64, nodes: &[NodeId]) -> Term {
    let members = Members::new(nodes.to_vec(), 1, nodes.len()).unwrap();
    Term { number, leader: nodes[0], members, former: None, forgotten: Vec::new(), learner: None }
}

fn hear(replica: &mut Replica, body: Body<'_>) {
    replica.on_message(PEER, &Message { term: replica.promised(), body }, &mut Sink);
}

fn leader() -> Replica {
    let start = Start { node: ME, term: 0, progress: Progress::NEW, first_session: 0 };
    let limits = Limits { backlog_bytes_max: 1000, uncommitted_bytes_max: 1000 };
    let mut replica = Replica::new(start, limits);
    replica.on_term(&term(1, &[ME, PEER]), &mut Sink);
    hear(&mut replica, Body::Promise { request: 0, progress: Progress::NEW });
    assert!(replica.may_execute());
    replica
}

#[test]
fn a_leader_that_is_elected_again_keeps_its_log_when_a_voter_claims_a_longer_one() {
    let mut replica = leader();
    replica.on_term(&term(2, &[ME, PEER]), &mut Sink);
    let end = Position { term: 1, index: 9 };
    let progress = Progress { data: Some(end), ..Progress::NEW };
    hear(&mut replica, Body::Promise { request: 0, progress });
    hear(&mut replica, Body::Accept { session: 0, end, copy: CopyScope::All });
    assert_eq!(replica.append(vec![1], &mut Sink).index(), 2);

    hear(&mut replica, Body::Promise { request: 0, progress: Progress::NEW });
    assert!(replica.may_execute(), "a true promise ends the election");
}

#[test]
fn a_leader_keeps_its_log_when_its_term_is_announced_again_without_it() {
    let mut replica = leader();
    replica.retire(&term(1, &[PEER]), &mut Sink);
    assert_eq!(replica.append(vec![1], &mut Sink).index(), 2);
}
