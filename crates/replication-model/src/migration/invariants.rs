//! What must hold in every state, and the cases that a check must reach to mean anything.

use stateright::Property;

use super::Migration;
use super::state::{ARCS, Content, Record, State};

pub(super) fn properties() -> Vec<Property<Migration>> {
    vec![
        Property::always("one owner", has_one_owner),
        Property::always("fresh replies", has_fresh_replies),
        Property::always("exact replicas", has_exact_replicas),
        Property::always("enough copies", has_enough_copies),
        Property::sometimes("a deletion passes the migration", |_, state: &State| {
            state.origin().is_some_and(|it| state.entry(it)[1].content == Content::Missing)
        }),
        Property::sometimes("the group commits a write", |_, state: &State| {
            state.latest().committed > 1
        }),
        Property::sometimes("a member misses a seal", |_, state: &State| {
            state.losses == 0
                && state.nodes.iter().any(|it| it.runs_group && it.position().is_none())
        }),
        Property::sometimes("a node keeps a write that a seal lacks", |_, state: &State| {
            let mut behind = state.nodes.iter().filter(|it| !it.runs_group);
            state.origin().is_some()
                && behind.any(|it| !state.revealed[1].includes(it.keys[1].writes))
        }),
        Property::sometimes("a committed seal is repeated", |_, state: &State| {
            has_used_later_seal(state) && state.term(1).committed > 0
        }),
        Property::sometimes("the collecting leader loses its data", |_, state: &State| {
            has_used_later_seal(state)
                && state.term(1).length > 0
                && state.nodes[state.term(1).leader].is_incomplete
        }),
    ]
}

fn has_used_later_seal(state: &State) -> bool {
    state.origin().is_some_and(|it| it.term > 2)
}

/// The last committed keys of the seals and of the group, if a leader can confirm a read of them.
fn replies(model: &Migration, state: &State) -> impl Iterator<Item = [Record; 2]> {
    let committed = [false, true].into_iter().filter_map(|it| state.committed(it));
    committed.filter(|it| model.has_opened(&state.term(it.term))).map(|it| state.entry(it))
}

fn has_one_owner(model: &Migration, state: &State) -> bool {
    let unfenced = model.members().filter(|node| model.serves_coordinators(state, node));
    let can_coordinate = unfenced.count() >= model.quorums.read.min(model.quorums.write);
    replies(model, state).count() + usize::from(can_coordinate) <= 1
}

fn has_fresh_replies(model: &Migration, state: &State) -> bool {
    replies(model, state)
        .all(|keys| ARCS.into_iter().all(|arc| keys[arc].writes.includes(state.revealed[arc])))
}

fn has_exact_replicas(_: &Migration, state: &State) -> bool {
    state.nodes.iter().all(|node| {
        ARCS.into_iter()
            .all(|arc| node.positions[arc].is_none_or(|it| state.entry(it)[arc] == node.keys[arc]))
    })
}

/// An election relies on this, so it justifies taking one as a single step.
fn has_enough_copies(model: &Migration, state: &State) -> bool {
    let committed = state.committed(true);
    let usable = model.members().filter(|node| model.learn(state, node).position() >= committed);
    ARCS.into_iter().all(|arc| {
        let holders =
            usable.filter(|node| state.nodes[node].keys[arc].writes.includes(state.revealed[arc]));
        holders.count() + state.losses >= model.quorums.write
    })
}
