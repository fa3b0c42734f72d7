//! Backed keys among whole nodes, with a model of the sidecar and the database.
//!
//! The sidecar delays, reorders and loses work and reports. The database applies a write unless the
//! row, or its deletion, has a newer version. Each key has one writer, and items expire quickly.
//!
//! - A read returns the last acknowledged write, or one whose outcome is unknown.
//! - So does the row, at once for write-through, and otherwise when no record is dirty any more.
//! - A counter that all clients increment loses no acknowledged increment.
//! - Nor does a write-through counter that another program increments too, and it repeats none.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_protocol::compact::client::{Frame, ResponseFrame};
use ringlane_protocol::compact::work::{WorkQuery, read_entries};
use ringlane_protocol::compact::{Opcode, Push, Status};
use ringlane_simulation::Shape;
use ringlane_types::backing::{RowCondition, RowState, WorkKind, row_digest};

use super::client::encode;
use super::workload::Coverage;
use super::world::World;
use crate::{for_seeds, setting};

const MS: Duration = Duration::from_millis(1);
const COUNTER: &str = "b:counter";
/// The counter to which another program adds [`RIVAL_STEP`], without raising the row's version.
const SHARED: &str = "t:shared";
const RIVAL_STEP: u64 = 1_000_000;
const KEYS: [&str; 4] = ["b:0", "b:1", "t:2", "t:3"];
/// The opaque of a WORK_TAKE. Reports have 0.
const TAKE: u32 = 1;

/// A row or an item; `None` if it is missing.
type Content = Option<String>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sabotage {
    /// The sidecar reports commits that have not happened.
    SkipCommits,
    /// The sidecar reports that the counter has no row.
    MissRows,
    /// The sidecar does not check conditions.
    IgnoreConditions,
}

#[derive(Debug)]
enum Call {
    Read,
    Write(Content),
    Count,
    Share,
}

#[derive(Default)]
struct Writer {
    link: Option<(OwnedFd, Vec<u8>)>,
    call: Option<Call>,
    acknowledged: Content,
    unknown: Vec<Content>,
}

impl Writer {
    fn check(&self, what: &str, content: &Content) -> Result<(), String> {
        let is_right = *content == self.acknowledged || self.unknown.contains(content);
        is_right
            .then_some(())
            .ok_or(format!("{what} is {content:?}: {:?} is lost", self.acknowledged))
    }
}

/// The sidecar's connection to one core.
struct Lane {
    socket: OwnedFd,
    input: Vec<u8>,
    is_taking: bool,
}

struct Job {
    due: Duration,
    lane: (usize, usize),
    kind: WorkKind,
    key: String,
    value: String,
    version: u64,
    condition: Option<RowCondition>,
}

pub struct Backing {
    random: Xoshiro256PlusPlus,
    sabotage: Option<Sabotage>,
    coverage: Coverage,
    pub next_at: Duration,
    /// Whether clients send requests, and the sidecar has faults.
    is_busy: bool,
    writers: [Writer; KEYS.len()],
    /// The counter after the increments that were acknowledged, and after those that were sent.
    counted: (u64, u64),
    /// The same for the shared counter, and the other program's part of it.
    shared: (u64, u64),
    rival_sum: u64,
    lanes: BTreeMap<(usize, usize), Lane>,
    jobs: Vec<Job>,
    rows: BTreeMap<String, (u64, Content)>,
}

impl Backing {
    pub fn run(&mut self, world: &mut World) -> Result<(), String> {
        let now = world.net.now();
        self.next_at = now + 20 * MS;
        for at in 0..world.nodes.len() {
            let cores = world.nodes[at].as_ref().map_or(0, |it| it.cores().count());
            (0..cores).for_each(|core| self.take_work(world, (at, core)));
        }
        if self.is_faulty() {
            let sum = self.number(SHARED) + RIVAL_STEP;
            self.rows.entry(SHARED.into()).or_default().1 = Some(sum.to_string());
            self.rival_sum += RIVAL_STEP;
        }
        for job in Vec::from_iter(self.jobs.extract_if(.., |job| job.due <= now)) {
            self.execute(world, &job);
        }
        (0..KEYS.len()).try_for_each(|number| self.run_writer(world, number))
    }

    fn is_faulty(&mut self) -> bool {
        self.is_busy && self.random.random_bool(0.03)
    }

    fn take_work(&mut self, world: &mut World, id: (usize, usize)) {
        let mut lane = self.lanes.remove(&id).unwrap_or_else(|| {
            let socket = world.connect_client(id.0).expect("the node runs");
            let lane = Lane { socket, input: Vec::new(), is_taking: false };
            let value = &(id.1 as u16).to_le_bytes();
            send(world, &lane, Frame { value, ..Frame::new(Opcode::Core, 0) });
            lane
        });
        let Some(bytes) = world.net.read(&lane.socket) else { return world.net.close(lane.socket) };
        lane.input.extend(bytes);
        while !lane.input.is_empty() {
            let length = if Push::begins(&lane.input) {
                Push::decode(&lane.input).expect("a push").map(|it| it.1)
            } else {
                ResponseFrame::decode(&lane.input).expect("a reply").map(|(reply, length)| {
                    lane.is_taking &= reply.opaque != TAKE;
                    if reply.opaque == TAKE && reply.status == Status::Ok {
                        self.add_jobs(world, id, reply.value);
                    }
                    length
                })
            };
            let Some(length) = length else { break };
            lane.input.drain(..length);
        }
        if !std::mem::replace(&mut lane.is_taking, true) {
            let value =
                &WorkQuery { entries_max: 3, is_urgent: false, wants_conditions: true }.to_bytes();
            send(world, &lane, Frame { value, ..Frame::new(Opcode::WorkTake, TAKE) });
        }
        self.lanes.insert(id, lane);
    }

    fn add_jobs(&mut self, world: &World, lane: (usize, usize), entries: &[u8]) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        for entry in read_entries(entries).expect("entries") {
            let millis_max = if self.is_faulty() { 3000 } else { 10 };
            let due = world.net.now() + MS * self.random.random_range(0..millis_max);
            let (key, value) = (text(entry.key), text(&entry.value.to_vec()));
            if !self.is_faulty() {
                self.jobs.push(Job {
                    due,
                    lane,
                    kind: entry.kind,
                    key,
                    value,
                    version: entry.version,
                    condition: entry.condition,
                });
            }
        }
    }

    fn execute(&mut self, world: &World, job: &Job) {
        let Job { kind, key, value, version, .. } = job;
        self.coverage.count(&format!("{kind:?}"));
        let row = self.rows.entry(key.clone()).or_default();
        let first_write = job.condition.map_or(0, |it| it.first_write(*version));
        let mut loaded = [RowState::ANY, first_write].map(u64::to_le_bytes).concat();
        world
            .trace(|| format!("{:?}: {kind:?} {key} {value} at {version} finds {row:?}", job.lane));
        let mut report = Frame::new(Opcode::WorkDone, 0);
        if *kind == WorkKind::Load {
            let is_missed = self.sabotage == Some(Sabotage::MissRows) && key == COUNTER;
            let content = row.1.as_deref().filter(|_| !is_missed);
            loaded = [&[content.is_some().into()], content.unwrap_or("").as_bytes()].concat();
            (report.opcode, report.ttl_millis) = (Opcode::WorkFill, Some(300));
        } else if row.0 < *version
            && self.sabotage != Some(Sabotage::IgnoreConditions)
            && let digest = row_digest(row.1.as_deref().map(str::as_bytes))
            && job.condition.is_some_and(|it| !it.admits(Some(row.0), digest))
        {
            self.coverage.count("Conflict");
            (report.opcode, loaded) = (Opcode::WorkConflict, row.0.to_le_bytes().into());
        } else if row.0 < *version && self.sabotage != Some(Sabotage::SkipCommits) {
            *row = (*version, (*kind == WorkKind::Store).then(|| value.clone()));
        }
        // A superseded write is reported with the version of its row.
        let version = Some(if *kind == WorkKind::Load { *version } else { row.0.max(*version) });
        let report = Frame { key: key.as_bytes(), version, value: &loaded, ..report };
        if !self.is_faulty() {
            self.lanes.get(&job.lane).into_iter().for_each(|lane| send(world, lane, report));
        }
    }

    fn run_writer(&mut self, world: &mut World, number: usize) -> Result<(), String> {
        let writer = &mut self.writers[number];
        if let Some((socket, input)) = &mut writer.link {
            let bytes = world.net.read(socket);
            input.extend(bytes.as_deref().unwrap_or(b"-closed\r\n"));
            let text = String::from_utf8_lossy(input).into_owned();
            let lines = if text.starts_with('$') && !text.starts_with("$-") { 2 } else { 1 };
            if text.matches('\n').count() < lines {
                return Ok(());
            }
            world.net.close(writer.link.take().expect("matched").0);
            world.trace(|| format!("{} gets {text:?}", KEYS[number]));
            self.on_reply(number, text.lines().nth(lines - 1).expect("counted"))?;
        }
        let at = self.random.random_range(0..world.nodes.len());
        if self.is_busy
            && self.random.random_bool(0.3)
            && let Some(socket) = world.connect_client(at)
        {
            let (key, value) = (KEYS[number], world.net.now().as_micros().to_string());
            let (call, command) = match self.random.random_range(0..10) {
                0..3 => (Call::Read, format!("GET {key}")),
                3..6 => (Call::Write(Some(value.clone())), format!("SET {key} {value} PX 100")),
                6 => (Call::Write(None), format!("DEL {key}")),
                7 => (Call::Count, format!("INCR {COUNTER}")),
                _ => (Call::Share, format!("INCR {SHARED}")),
            };
            self.shared.1 += u64::from(matches!(call, Call::Share));
            self.counted.1 += u64::from(matches!(call, Call::Count));
            world.trace(|| format!("n{at} gets {command}"));
            world.net.write(&socket, &encode(&[command]));
            let writer = &mut self.writers[number];
            (writer.link, writer.call) = (Some((socket, Vec::new())), Some(call));
        }
        Ok(())
    }

    fn on_reply(&mut self, number: usize, line: &str) -> Result<(), String> {
        let (writer, has_failed) = (&mut self.writers[number], line.starts_with('-'));
        match writer.call.take().expect("a call") {
            Call::Write(content) if has_failed => writer.unknown.push(content),
            _ if has_failed => {}
            Call::Count => self.counted.0 += 1,
            Call::Share => self.shared.0 += 1,
            Call::Read => writer.check("a read", &(line != "$-1").then(|| line.into()))?,
            Call::Write(content) => {
                writer.acknowledged = content;
                if KEYS[number].starts_with("t:") {
                    self.check_row(number)?;
                }
            }
        }
        Ok(())
    }

    fn row(&self, key: &str) -> Content {
        self.rows.get(key).and_then(|row| row.1.clone())
    }

    fn number(&self, key: &str) -> u64 {
        self.row(key).map_or(0, |it| it.parse().expect("a number"))
    }

    fn check_row(&self, number: usize) -> Result<(), String> {
        self.writers[number].check(&format!("the row of {}", KEYS[number]), &self.row(KEYS[number]))
    }

    fn check_rows(&self) -> Result<(), String> {
        (0..KEYS.len()).try_for_each(|number| self.check_row(number))?;
        let (count, sum) = (self.number(COUNTER), self.number(SHARED));
        let (least, most) = (self.rival_sum + self.shared.0, self.rival_sum + self.shared.1);
        if !(least..=most).contains(&sum) {
            return Err(format!("the shared row is {sum}, not {least} to {most}: some are lost"));
        }
        let is_right = (self.counted.0..=self.counted.1).contains(&count);
        is_right.then_some(()).ok_or(format!("the counter is {count}, not {:?}", self.counted))
    }
}

fn send(world: &World, lane: &Lane, frame: Frame<'_>) {
    let mut bytes = Vec::new();
    frame.encode(&mut bytes);
    world.net.write(&lane.socket, &bytes);
}

fn is_drained(world: &World) -> bool {
    let mut cores = world.nodes.iter().flatten().flat_map(|node| node.cores());
    cores.all(|core| core.engine().shard().dirty_usage().0 == 0)
        && world.backing.iter().flat_map(|it| &it.writers).all(|it| it.call.is_none())
}

fn run(seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    play(World::with_backed_keys(seed, |shape| shape)?, seed, sabotage)
}

/// Runs a cluster on the replicated log. With its small limits, every fault ends in a copy.
fn run_on_log(seed: u64) -> Result<Coverage, String> {
    let adapt =
        if seed.is_multiple_of(2) { Shape::with_small_log } else { Shape::with_replicated_log };
    play(World::with_backed_keys(2 * seed, adapt)?, seed, None)
}

fn play(mut world: World, seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    world.backing = Some(Backing {
        random: Xoshiro256PlusPlus::seed_from_u64(seed),
        sabotage,
        coverage: Coverage::default(),
        next_at: Duration::ZERO,
        is_busy: true,
        writers: Default::default(),
        counted: (1000, 1000),
        shared: (0, 0),
        rival_sum: 0,
        lanes: BTreeMap::new(),
        jobs: Vec::new(),
        rows: [(COUNTER.into(), (0, Some("1000".into())))].into(),
    });
    let count = world.nodes.len();
    let faults = if count > 1 { ["partition", "pause", "reset", "crash"] } else { ["stall"; 4] };
    for (turn, fault) in faults.into_iter().enumerate() {
        world.pass_up_to(if count > 1 { 1000 } else { 4000 })?;
        // Most faults of the log matter only at its leader.
        let leader = world.leaders().pop().filter(|_| seed >> (1 + turn) & 1 == 0);
        world.inject(fault, leader.unwrap_or((seed as usize / 2 + turn) % count))?;
    }
    world.backing.as_mut().expect("set above").is_busy = false;
    world.wait_for("no record is dirty", is_drained)?;
    let backing = world.backing.take().expect("set above");
    if world.nodes.iter().flatten().filter_map(|it| it.log_status()).any(|it| it.store_failures > 0)
    {
        return Err("a replica could not apply the log".into());
    }
    backing.check_rows().map(|()| backing.coverage)
}

#[test]
fn every_acknowledged_write_arrives_or_is_superseded() {
    check_seeds(|seed| run(seed, None));
}

#[test]
fn every_acknowledged_write_arrives_from_the_replicated_log() {
    check_seeds(run_on_log);
}

#[test]
fn every_acknowledged_write_arrives_from_groups() {
    check_seeds(|seed| play(World::with_backed_keys(2 * seed, Shape::with_groups)?, seed, None));
}

fn check_seeds(run: fn(u64) -> Result<Coverage, String>) {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 4 } else { 100 });
    let (first, mut total) = (setting("RINGLANE_SIM_FIRST").unwrap_or(1), Coverage::default());
    for_seeds(first, count, run, |it| total.add(&it));
    println!("{count} seeds: {total:?}");
    assert!(
        count < 4 || ["Store", "Delete", "Load", "Conflict"].iter().all(|what| total.has(what))
    );
}

#[test]
fn a_skipped_commit_a_false_miss_or_an_ignored_condition_is_caught() {
    for (sabotage, complaint) in [
        (Sabotage::SkipCommits, "lost"),
        (Sabotage::MissRows, "counter"),
        (Sabotage::IgnoreConditions, "shared"),
    ] {
        let mut failures = (0..10).filter_map(|seed| run(2 * seed + 1, Some(sabotage)).err());
        assert!(failures.any(|why| why.contains(complaint)), "{sabotage:?} goes unnoticed");
    }
}
