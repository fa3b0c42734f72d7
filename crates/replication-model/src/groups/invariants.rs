//! What must hold in every state, and the cases that a check must reach to mean anything.

use stateright::Property;

use super::Groups;
use super::regrouping::Derivation;
use super::state::{Keys, Log, State};
use crate::set::Set;

pub(super) const SERVES: &str = "all groups serve after all changes";
pub(super) const INHERITS: &str = "the last group begins with a write";
pub(super) const LOSES: &str = "an election passes over an uncommitted write";
pub(super) const AT_ENDS: &str = "pieces are at their ends";
pub(super) const EQUAL: &str = "several pieces are equal";
pub(super) const EMPTY: &str = "pieces without keys have different bounds";
pub(super) const DROPPED: &str = "unequal pieces meet a settled term";
pub(super) const MIXED: &str = "unequal pieces meet an unsettled term";
pub(super) const LATE: &str = "a message overtakes a regrouping";

pub(super) fn properties() -> Vec<Property<Groups>> {
    vec![
        Property::always("one owner", has_one_owner),
        Property::always("fresh replies", has_fresh_replies),
        Property::always("exact replicas", has_exact_replicas),
        Property::always("enough copies", has_enough_copies),
        Property::sometimes(SERVES, |model: &Groups, state| {
            model.arcs().iter().all(|arc| last_log(model, state, arc).is_some())
        }),
        Property::sometimes(INHERITS, |model, state| {
            last_log(model, state, 0).is_some_and(|it| it.entries[0][0].count() > 1)
        }),
        Property::sometimes(LOSES, |model, state: &State| {
            last_log(model, state, 0).is_some_and(|it| it.length == 1)
                && state.nodes.iter().any(|it| !state.revealed[0].includes(it.keys[0]))
        }),
        Property::sometimes(AT_ENDS, |model, state| can_derive(model, state, Derivation::AtEnds)),
        Property::sometimes(EQUAL, |model, state| can_derive(model, state, Derivation::Equal)),
        Property::sometimes(EMPTY, |model, state| can_derive(model, state, Derivation::Empty)),
        Property::sometimes(DROPPED, |model, state| can_derive(model, state, Derivation::Dropped)),
        Property::sometimes(MIXED, |model, state| can_derive(model, state, Derivation::Mixed)),
        Property::sometimes(LATE, |_, state: &State| {
            let node = &state.nodes[1];
            state.rosters[node.heard.into()..].iter().any(|it| node.is_beyond(&it.0[0]))
        }),
    ]
}

/// The log of the arc's latest term, if all changes are done and its leader serves.
fn last_log<'s>(model: &Groups, state: &'s State, arc: usize) -> Option<&'s Log> {
    let log = state.logs.iter().find(|it| it.is_of(&state.roster().0[arc]))?;
    (model.next_change(state).is_none() && model.served(log).is_some()).then_some(log)
}

/// Whether a member has several pieces of the first arc's latest group, to which this case applies.
fn can_derive(model: &Groups, state: &State, case: Derivation) -> bool {
    let group = &state.roster().0[0];
    let mut nodes = group.members.iter().map(|node| &state.nodes[node]);
    nodes.any(|it| !it.pieces[0].arcs.includes(group.arcs) && model.derivation(it, group) == case)
}

/// The arcs and committed keys of each leader that can confirm a read.
fn replies(model: &Groups, state: &State) -> impl Iterator<Item = (Set, Keys)> {
    state.logs.iter().filter_map(|log| {
        let keys = model.served(log)?;
        let confirms = |node: usize| {
            state.nodes[node].pieces[log.arcs.first()].accepts(log.arcs, log.first.term)
        };
        (log.members.filter(confirms).count() >= model.quorums.read).then_some((log.arcs, keys))
    })
}

fn has_one_owner(model: &Groups, state: &State) -> bool {
    let add = |owned: u8, (arcs, _): (Set, Keys)| (owned & arcs.0 == 0).then_some(owned | arcs.0);
    replies(model, state).try_fold(0, add).is_some()
}

fn has_fresh_replies(model: &Groups, state: &State) -> bool {
    replies(model, state)
        .all(|(arcs, keys)| arcs.iter().all(|arc| keys[arc].includes(state.revealed[arc])))
}

fn has_exact_replicas(model: &Groups, state: &State) -> bool {
    model.arcs().iter().all(|arc| {
        let claims = state.nodes.each_ref().map(|it| (it.pieces[arc].progress.data, it.keys[arc]));
        let agrees = |at, key| claims.iter().all(|it| it.0 != Some(at) || it.1 == key);
        let is_exact = |log: &Log| {
            (0..log.length).all(|it| agrees(log.at(it), log.entries[usize::from(it)][arc]))
        };
        claims.iter().all(|it| it.0.is_none_or(|at| agrees(at, it.1)))
            && state.logs.iter().filter(|it| it.arcs.has(arc)).all(is_exact)
    })
}

fn has_enough_copies(model: &Groups, state: &State) -> bool {
    model.arcs().iter().all(|arc| {
        let holders = state.roster().0[arc].voters().filter(|node| {
            let node = &state.nodes[node];
            node.pieces[arc].progress.data.is_some() && node.keys[arc].includes(state.revealed[arc])
        });
        holders.count() + state.losses >= model.quorums.write
    })
}
