//! Keeps the requests of a pipeline on one key in order.
//!
//! A node orders only the requests of one connection. A pipeline whose requests for a key take
//! several connections is therefore split into *stages*, and each stage is sent when the one before
//! has ended. Unrelated keys share their stages:
//!
//! ```text
//! request   delete a   RPUSH a   expire a   delete b   RPUSH b   expire b
//! stage     0          1         2          0          1         2
//! ```

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use ringlane_protocol::resp::RawCommand;
use ringlane_types::command::Categories;
use ringlane_types::key::hash_tag;
use smallvec::{SmallVec, smallvec};

use super::message::{Operation, Request};
use super::slots::Key;
use super::{Machine, State, Step, StepRef, redis};

/// [`RawCommand::keys`] stops after this many.
const LISTED_KEYS_MAX: usize = 128;

/// The stages and positions of the steps that have not begun. The next one is last.
pub(super) type Held = Vec<(usize, usize)>;

/// Requests that share a key and a path also share a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Path<'r> {
    Compact,
    Redis { tag: &'r [u8], may_block: bool },
}

/// What a request may read or write.
struct Footprint {
    /// The hashes of its keys. A collision only orders more than necessary.
    keys: SmallVec<[u64; 2]>,
    /// Whether it may affect any key, as a flush does.
    is_global: bool,
}

impl Footprint {
    fn of(request: &Request, hasher: &RandomState) -> Self {
        let hash = |key: &[u8]| hasher.hash_one(key);
        let Some(raw) = request.is_command().then(|| RawCommand::read(&request.value)).flatten()
        else {
            let is_global = request.operation == Operation::Flush;
            return Self { keys: smallvec![hash(request.key())], is_global };
        };
        let mut keys: SmallVec<_> = raw.keys().map(hash).collect();
        if keys.len() >= LISTED_KEYS_MAX {
            keys.extend(redis::words(&request.value).into_iter().flatten().skip(1).map(hash));
        }
        let is_in = |category| raw.command.spec().command.categories.contain(category);
        let is_global =
            keys.is_empty() && (is_in(Categories::KEYSPACE) || is_in(Categories::SCRIPTING));
        keys.extend(keys.is_empty().then(|| hash(request.key())));
        Self { keys, is_global }
    }
}

/// Pins and holds the steps of a pipeline that writes. `member_count` is 0 before the first HELLO.
pub(super) fn plan(steps: &mut [Step], member_count: usize) -> Held {
    let hasher = RandomState::new();
    let footprints = Vec::from_iter(steps.iter().map(|step| Footprint::of(&step.request, &hasher)));
    pin_conflicts(steps, &footprints);
    let requests = || steps.iter().map(|step| &step.request);
    if requests().all(|it| !it.is_command() && it.operation != Operation::Flush)
        || member_count <= 1 && requests().all(|it| it.is_command() && !it.may_block())
    {
        return Held::new();
    }
    let mut held = later_stages(steps, &footprints, member_count == 1);
    held.iter().for_each(|&(_, at)| steps[at].state = State::Held);
    held.sort_unstable_by(|a, b| b.cmp(a));
    held
}

/// Pins each step that a later one on the same key must not overtake.
fn pin_conflicts(steps: &mut [Step], footprints: &[Footprint]) {
    let (mut is_written_later, mut is_global_later) = (HashMap::new(), false);
    for (step, Footprint { keys, is_global }) in steps.iter_mut().zip(footprints).rev() {
        let is_write = !step.request.is_read();
        let mut later = keys.iter().filter_map(|key| is_written_later.get(key));
        step.is_pinned = later.any(|&is_later_write| is_later_write || is_write);
        // Redis commands can share a stage with a global one.
        is_global_later |= is_global;
        step.is_pinned |=
            is_global_later && step.request.is_command() && !is_written_later.is_empty();
        for key in keys {
            *is_written_later.entry(*key).or_insert(false) |= is_write;
        }
    }
}

/// Gives each step the earliest stage that keeps its order, and returns those after stage 0.
fn later_stages(steps: &[Step], footprints: &[Footprint], is_one_node: bool) -> Held {
    let (mut held, mut last_uses) = (Held::new(), HashMap::<u64, (usize, Path<'_>)>::new());
    let (mut stage_count, mut after_global, mut last_redis) = (0, 0, 0);
    for (at, (Step { request, .. }, footprint)) in steps.iter().zip(footprints).enumerate() {
        let tag = if is_one_node { &[][..] } else { hash_tag(request.key()) };
        let path = match request.is_command() {
            true => Path::Redis { tag, may_block: request.may_block() },
            false => Path::Compact,
        };
        let earlier = footprint.keys.iter().filter_map(|key| last_uses.get(key));
        let mut stage = earlier
            .map(|&(stage, other)| stage + usize::from(other != path))
            .fold(after_global, usize::max);
        if footprint.is_global {
            (stage, after_global) = (stage_count, stage_count + 1);
        }
        // A node receives its Redis commands in order, whatever their keys.
        if request.is_command() {
            stage = stage.max(last_redis);
            last_redis = stage;
        }
        stage_count = stage_count.max(stage + 1);
        last_uses.extend(footprint.keys.iter().map(|&key| (key, (stage, path))));
        held.extend((stage > 0).then_some((stage, at)));
    }
    held
}

impl Machine {
    /// Starts the next stage of a call, unless the call has ended.
    #[cold]
    pub(super) fn begin_stage(&mut self, key: Key) {
        let Some(call) = self.calls.get_mut(key).filter(|it| it.unfinished > 0) else { return };
        assert_eq!(call.unfinished, call.held.len(), "the previous stage has ended");
        let (next, deadline) = (call.held[call.held.len() - 1].0, call.deadline);
        let first = call.held.partition_point(|&(stage, _)| stage > next);
        for (_, at) in call.held.split_off(first).into_iter().rev() {
            match self.now < deadline {
                true => self.start(StepRef { call: key, at }),
                false => self.time_out(StepRef { call: key, at }),
            }
        }
        self.arm(deadline);
    }
}
