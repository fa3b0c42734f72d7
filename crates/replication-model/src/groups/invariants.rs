//! What must hold in every state, and the cases that a check must reach to mean anything.

use stateright::Property;

use super::Groups;
use super::state::{ARCS, Content, Record, State, Term};

pub(super) fn properties() -> Vec<Property<Groups>> {
    vec![
        Property::always("one owner", has_one_owner),
        Property::always("fresh replies", has_fresh_replies),
        Property::always("exact replicas", has_exact_replicas),
        Property::always("enough copies", has_enough_copies),
        Property::sometimes("a deletion passes all changes", |model, state: &State| {
            let is_deleted = |it: &Term| it.entries[0][1].content == Content::Missing;
            let first_seal = state.terms.iter().find(|it| it.is_seal && it.length > 0);
            is_done(model, state)
                && first_seal.is_some_and(|it| it.entries[0][1] != Record::FIRST)
                && is_deleted(&state.latest(1))
        }),
        Property::sometimes("the last group commits a write", |model, state: &State| {
            is_done(model, state) && state.latest(1).committed > 1
        }),
        Property::sometimes("a member misses a seal", |model, state: &State| {
            let term = state.latest(1);
            let mut members = term.members.iter().map(|node| state.nodes[node]);
            is_done(model, state)
                && state.losses == 0
                && members.any(|it| it.accepts(&term) && it.position(term.group).is_none())
        }),
        Property::sometimes("a node keeps a write that a seal lacks", |model, state: &State| {
            let mut behind = state.nodes.iter().filter(|it| it.generation < state.generation());
            is_done(model, state) && behind.any(|it| !state.revealed[1].includes(it.keys[1].writes))
        }),
        Property::sometimes("a committed seal is repeated", |model, state: &State| {
            let is_used = |it: &Term| state.seals.as_flattened().contains(&it.number);
            is_done(model, state)
                && state.terms.iter().any(|it| it.is_seal && it.committed > 0 && !is_used(it))
        }),
        Property::sometimes("the collecting leader loses its data", |model, state: &State| {
            let has_lost = |it: &Term| it.length > 0 && state.nodes[it.leader].is_incomplete;
            is_done(model, state) && state.seals[1][0] > 1 && has_lost(&state.term(1))
        }),
    ]
}

fn is_done(model: &Groups, state: &State) -> bool {
    model.next_change(state).is_none()
}

/// The last committed state of a key, in each group of any generation that can confirm a read of it.
fn replies(model: &Groups, state: &State, arc: usize) -> impl Iterator<Item = Record> {
    let terms = state.terms.iter().filter(move |it| it.group.arcs.has(arc) && model.has_opened(it));
    terms.filter_map(move |term| {
        let position = state.committed(term.group).filter(|it| it.term == term.number)?;
        Some(state.entry(position)[arc])
    })
}

fn has_one_owner(model: &Groups, state: &State) -> bool {
    let unfenced = state.term(0).members.filter(|node| model.serves_coordinators(state, node));
    let can_coordinate = unfenced.count() >= model.quorums.read.min(model.quorums.write);
    ARCS.into_iter()
        .all(|arc| replies(model, state, arc).count() + usize::from(can_coordinate) <= 1)
}

fn has_fresh_replies(model: &Groups, state: &State) -> bool {
    ARCS.into_iter()
        .all(|arc| replies(model, state, arc).all(|it| it.writes.includes(state.revealed[arc])))
}

fn has_exact_replicas(_: &Groups, state: &State) -> bool {
    state.nodes.iter().all(|node| {
        ARCS.into_iter().all(|arc| {
            let position = node.replica(node.generation, arc).and_then(|it| it.position);
            position.is_none_or(|it| state.entry(it)[arc] == node.keys[arc])
        })
    })
}

/// An election relies on this, so it justifies taking one as a single step in a successor too.
fn has_enough_copies(model: &Groups, state: &State) -> bool {
    ARCS.into_iter().all(|arc| {
        let Term { group, members, .. } = state.latest(arc);
        let holders = members.filter(|node| {
            let node = model.learn(state, node, group.generation);
            node.keys[arc].writes.includes(state.revealed[arc])
                && (model.has_coordinators(group.generation)
                    || node.position(group) >= state.committed(group))
        });
        holders.count() + state.losses >= model.quorums.write
    })
}
