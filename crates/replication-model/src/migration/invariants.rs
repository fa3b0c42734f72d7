//! What must hold in every state, and the cases that a check must reach to mean anything.

use stateright::Property;

use super::state::{MigrationStage, Record, State};
use super::{Migration, Rule};

pub(super) fn properties() -> Vec<Property<Migration>> {
    vec![
        Property::always("one owner", has_one_owner),
        Property::always("fresh origin", has_fresh_origin),
        Property::always("exact replicas", has_exact_replicas),
        Property::always("enough copies", has_enough_copies),
        Property::sometimes("a deletion passes the migration", |_, state: &State| {
            let is_deleted = |it: Record| it.is_some() && state.visible(it).is_none();
            state.live.has(0) && state.acknowledged > 0 && at_origin(state).any(is_deleted)
        }),
        Property::sometimes("a write that timed out is kept", |_, state: &State| {
            at_origin(state).any(|it| state.visible(it) > Some(state.acknowledged))
        }),
        Property::sometimes("a write that timed out is dropped", |_, state: &State| {
            at_origin(state).any(|it| it < state.visible(Some(state.last_version)))
        }),
        Property::sometimes("a late write blocks an attempt", |_, state: &State| {
            let [late, equal, _] = state.nodes;
            (late.stage, equal.stage) == (MigrationStage::Compared, MigrationStage::Equal)
                && state.visible(equal.record).is_some()
                && late.record > equal.record
        }),
        Property::sometimes("a second attempt succeeds", |_, state: &State| {
            state.upgrade > Some(2)
        }),
        Property::sometimes("a restarted node copies", |_, state: &State| {
            state.nodes.iter().any(|it| it.stage == MigrationStage::Copying)
        }),
        Property::sometimes("a replica lacks a live key", |_, state: &State| {
            at_origin(state).any(|it| it.is_none())
                && at_origin(state).any(|it| state.visible(it).is_some())
        }),
    ]
}

fn at_origin(state: &State) -> impl Iterator<Item = Record> {
    state.nodes.iter().filter(|it| it.stage == MigrationStage::AtOrigin).map(|it| it.record)
}

/// What a client would read from each replica at the origin, unless an eviction explains it.
fn replies(model: &Migration, state: &State) -> impl Iterator<Item = Option<u8>> {
    at_origin(state).filter(|it| it.is_some() || !model.evicts).map(|it| state.visible(it))
}

/// After the upgrade, no coordinator has a request or can begin one. That covers reads too.
fn has_one_owner(model: &Migration, state: &State) -> bool {
    let can_begin = |node| model.is_open(state, node, Rule::StayPaused);
    state.upgrade.is_none()
        || state.requests.iter().all(Option::is_none) && !model.members().iter().any(can_begin)
}

/// The origin shows the last acknowledged write or a later one, unless W copies may be lost.
fn has_fresh_origin(model: &Migration, state: &State) -> bool {
    let (all, left) = (model.bounds, state.left);
    let losses = (all.restarts - left.restarts) + (all.drops - left.drops);
    let is_fresh = |reply| {
        (state.acknowledged..=state.last_version).any(|it| state.visible(Some(it)) == reply)
    };
    u32::from(losses) >= model.quorums.write || replies(model, state).all(is_fresh)
}

fn has_exact_replicas(model: &Migration, state: &State) -> bool {
    replies(model, state).min() == replies(model, state).max()
}

/// W members keep their keys, less one for each restart.
fn has_enough_copies(model: &Migration, state: &State) -> bool {
    let holders = model.members().filter(|node| state.nodes[node].stage != MigrationStage::Copying);
    holders.count() + u32::from(model.bounds.restarts - state.left.restarts) >= model.quorums.write
}
