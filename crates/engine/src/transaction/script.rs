//! Orders the execution of transactions whose commands depend on earlier results on other cores, as
//! with RENAME or FLUSHALL inside MULTI.
//!
//! Such a transaction locks its keys on the way up like any other. It then follows its *script* (an
//! execution plan, not a Lua script) from core to core in command order, and only afterwards goes
//! down to unlock. The transaction waits for no other in the meantime, so no new deadlock is
//! possible. Independent commands form a *stage*, which visits each core once.
//!
//! A transaction with a command on all keys locks all cores entirely. Databases are swapped last,
//! on the way down; until then, requests use the database numbers from the start of the
//! transaction.
//!
//! Rejected alternative: dispatching the stages from the connection, which may have to wait for its
//! client while keys are locked.

use super::program::Programs;
use super::{Part, Pause, Phase, SHORT_REPLY_BYTES, Transaction, Verdict, decoded, place_of};
use crate::Engine;
use ringlane_types::DatabaseMap;
use ringlane_types::key::{Database, Databases};
use ringlane_types::time::Instant;
use ringlane_types::transaction::Role;

/// Most legs of one that keeps all other clients waiting.
const EXCLUSIVE_LEGS_MAX: usize = 1024;
/// What a leg on all keys counts at each core, in requests.
const ALL_KEYS_REQUESTS: u32 = 64;

/// The order in which the requests of all parts execute.
#[derive(Debug, Default)]
pub(super) struct Script {
    pub(super) legs: Vec<Leg>,
    pub(super) programs: Programs,
    /// The first leg of the last stage.
    stage: usize,
    /// The leg that is due, and how many cores have done it if it is for all.
    due: (usize, usize),
    /// It locks all cores as a whole.
    pub(super) is_exclusive: bool,
    /// For each database as the next command knows it, which one that was at the beginning.
    pub(super) databases: DatabaseMap,
    /// What each [`Leg::Count`] has found, the first one last once it is done.
    counts: Vec<u64>,
    /// `databases` at each [`Leg::Flush`], and how many of those have executed.
    databases_at_flush: Vec<DatabaseMap>,
    flushes: usize,
}

/// What is done without leaving a core, or on one core after the other.
#[derive(Clone, Copy, Debug)]
pub(super) enum Leg {
    /// The requests of this core's part before the one with the number `end`.
    Requests { core: u32, end: usize },
    /// All keys of these databases become misses.
    Flush(Databases),
    /// The keys of this database are counted.
    Count(Database),
    /// The program with this number runs, wherever its requests lead.
    Program(usize),
}

/// What a part keeps for a script.
#[derive(Debug, Default)]
pub(super) struct Scripted {
    /// For each request, the length of its key's value when that was locked.
    pub(super) held: Vec<u32>,
    /// The ascending numbers of the requests that only lock a key for a program.
    pub(super) claims: Vec<usize>,
    /// The position and the number of the request that is due.
    cursor: (usize, usize),
}

impl Scripted {
    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.held[..]) + size_of_val(&self.claims[..])
    }
}

impl Part {
    /// What the request with this number is there for.
    pub(super) fn role(&self, number: usize) -> Role {
        self.watched.get(number).map_or(Role::Command, |seen| Role::Condition(*seen))
    }
}

impl Script {
    /// Notes that the part of `core` has `end` requests now.
    pub(super) fn extend(&mut self, core: u32, end: usize) {
        let is_there =
            |leg: &&mut Leg| matches!(leg, Leg::Requests { core: it, .. } if *it == core);
        match self.legs[self.stage..].iter_mut().find(is_there) {
            Some(leg) => *leg = Leg::Requests { core, end },
            None => self.legs.push(Leg::Requests { core, end }),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.legs[..]) + self.programs.bytes()
    }

    /// Has the program with this number run next.
    pub(super) fn push_program(&mut self, number: usize) {
        self.legs.push(Leg::Program(number));
    }

    /// Whether it is nothing but programs that change nothing.
    pub(super) fn only_reads(&self) -> bool {
        let reads = |leg: &Leg| matches!(*leg, Leg::Program(it) if !self.programs.writes(it));
        !self.legs.is_empty() && self.legs.iter().all(reads) && self.databases.is_identity()
    }

    /// Whether it would keep all other clients waiting while it goes back and forth without end.
    pub(super) fn is_too_long(&self) -> bool {
        self.is_exclusive && self.legs.len() > EXCLUSIVE_LEGS_MAX
    }
}

impl Transaction {
    /// Starts a stage: requests added from here on execute after all earlier requests. Returns the
    /// script.
    pub(super) fn begin_stage(&mut self) -> &mut Script {
        let script = self.script.get_or_insert_with(|| {
            let parts = self.parts.iter().filter(|part| part.requests.count() > part.watched.len());
            let leg = |part: &Part| Leg::Requests { core: part.core, end: part.requests.count() };
            Box::new(Script { legs: parts.map(leg).collect(), ..Script::default() })
        });
        script.stage = script.legs.len();
        script
    }

    /// Has it lock the cores below `core_count` as a whole, and do `leg` on all of them. Returns its script.
    pub(super) fn push_for_all(&mut self, leg: Option<Leg>, core_count: u32) -> &mut Script {
        for core in 0..core_count {
            self.part(core);
        }
        let script = self.begin_stage();
        script.is_exclusive = true;
        if let Some(Leg::Flush(_)) = leg {
            script.databases_at_flush.push(script.databases);
        }
        script.legs.extend(leg.map(|leg| match leg {
            Leg::Flush(databases) => Leg::Flush(script.databases.stored_in(databases)),
            Leg::Count(database) => Leg::Count(script.databases.stored(database)),
            Leg::Requests { .. } | Leg::Program(_) => unreachable!("they are not for all cores"),
        }));
        self.begin_stage()
    }

    /// Whether it locks all cores as a whole.
    pub(super) fn is_exclusive(&self) -> bool {
        self.script.as_ref().is_some_and(|script| script.is_exclusive)
    }

    /// Whether one of its programs is due.
    pub(super) fn is_in_program(&self) -> bool {
        let due = self.script.as_ref().and_then(|script| script.legs.get(script.due.0));
        matches!(due, Some(Leg::Program(_)))
    }

    /// How many flushes it has made among other commands.
    pub fn flushes(&self) -> usize {
        self.script.as_ref().map_or(0, |script| script.flushes)
    }

    /// The swaps of databases that its last flush has committed.
    pub(super) fn databases_at_last_flush(&self) -> Option<DatabaseMap> {
        Some(self.script.as_ref()?.databases_at_flush[self.flushes().checked_sub(1)?])
    }

    /// The next number of keys that it has found.
    pub(super) fn next_count(&mut self) -> u64 {
        self.script.as_mut().and_then(|script| script.counts.pop()).expect("they were counted")
    }

    /// Rewinds the script to its start.
    pub(super) fn rewind(&mut self) {
        let Some(script) = &mut self.script else { return };
        script.due = (0, 0);
        for Part { scripted, .. } in &mut self.parts {
            (scripted.cursor, scripted.held) = ((0, 0), Vec::new());
        }
    }

    /// Estimates the maximum size of the replies once all keys are locked, since a value may be
    /// read under the key that it was moved to. `most` is the maximum length of a value.
    pub(super) fn estimate(&mut self, most: usize, budget: &mut u32) -> Result<(), Pause> {
        let is_top = self.due + 1 == self.parts.len() && self.verdict == Verdict::Executed;
        let Some(script) = self.script.as_mut().filter(|_| is_top) else { return Ok(()) };
        while let Some(&leg) = script.legs.get(script.due.0) {
            if let Leg::Program(number) = leg {
                *budget = budget.checked_sub(1).ok_or(Pause::Turn)?;
                let known = (&self.parts[..], &mut self.expected);
                self.expected_bytes += script.programs.estimate(number, known, most);
            } else if let Leg::Requests { core, end } = leg {
                let at = place_of(&self.parts, core);
                let part = &mut self.parts[at];
                while let (position, number) = part.scripted.cursor
                    && number < end
                {
                    *budget = budget.checked_sub(1).ok_or(Pause::Turn)?;
                    let (message, next) = part.requests.at(position).expect("as many as its legs");
                    let request = decoded(message, &DatabaseMap::default());
                    let held = || part.scripted.held[number] as usize;
                    let value_bytes = match number < part.watched.len() {
                        true => 0,
                        false => self.expected.value_bytes((&request, message.len()), most, held),
                    };
                    self.expected_bytes += SHORT_REPLY_BYTES + request.key.len() + value_bytes;
                    part.scripted.cursor = (next, number + 1);
                }
            }
            script.due.0 += 1;
        }
        self.expected_bytes += self.expected.work_bytes_max();
        self.rewind();
        Ok(())
    }
}

impl Engine {
    /// Follows a script as far as it stays here. Returns the next core.
    pub(super) fn advance_script(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut u32,
    ) -> Result<u32, Pause> {
        loop {
            let script = transaction.script.as_mut().expect("it follows one");
            let (due, visited) = script.due;
            let goes_on = transaction.verdict == Verdict::Executed;
            let Some(&leg) = script.legs.get(due).filter(|_| goes_on) else {
                script.counts.reverse();
                // All parts are locked, so the way down can start at this core and wrap around.
                let count = transaction.parts.len();
                let here = transaction.parts.iter().position(|it| it.core == self.config.core);
                let first = here.filter(|_| !script.is_exclusive).unwrap_or(count - 1);
                transaction.last = (first + 1) % count;
                return Ok(transaction.go_to(first, Phase::Executing));
            };
            let core = match leg {
                Leg::Requests { core, .. } => core,
                Leg::Flush(_) | Leg::Count(_) => transaction.parts[visited].core,
                Leg::Program(number) => {
                    if let Some(core) = self.run_program(transaction, number, now, budget)? {
                        return Ok(core);
                    }
                    transaction.script.as_mut().expect("it follows one").due.0 += 1;
                    continue;
                }
            };
            if core != self.config.core {
                return Ok(core);
            }
            if let Leg::Requests { end, .. } = leg {
                self.execute_leg(transaction, end, now, budget)?;
                transaction.script.as_mut().expect("it follows one").due.0 += 1;
                continue;
            }
            if *budget == 0 {
                return Err(Pause::Turn);
            }
            if let Leg::Flush(databases) = leg {
                if !self.shard.commit(&mut transaction.parts[visited].undo, budget) {
                    return Err(Pause::Turn);
                }
                script.flushes += usize::from(visited == 0);
                self.flush_now(databases);
            } else if let Leg::Count(database) = leg {
                let stored = self.transactions.databases.stored(database);
                let before = if visited == 0 { None } else { script.counts.pop() };
                script
                    .counts
                    .push(before.unwrap_or(0) + self.shard.database_items()[stored.index()]);
            }
            *budget = budget.saturating_sub(ALL_KEYS_REQUESTS);
            let is_last = visited + 1 == transaction.parts.len();
            script.due = if is_last { (due + 1, 0) } else { (due, visited + 1) };
        }
    }

    /// Executes the requests of this core's part up to number `end`.
    fn execute_leg(
        &mut self,
        transaction: &mut Transaction,
        end: usize,
        now: Instant,
        budget: &mut u32,
    ) -> Result<(), Pause> {
        let due = place_of(&transaction.parts, self.config.core);
        transaction.due = due;
        (transaction.position, transaction.number) = transaction.parts[due].scripted.cursor;
        let recorded = self.shard.changes_recorded();
        let outcome = self.execute_until(transaction, end, now, budget);
        self.shard.set_change_origin(recorded, transaction.client.number());
        transaction.parts[due].scripted.cursor = (transaction.position, transaction.number);
        outcome
    }
}
