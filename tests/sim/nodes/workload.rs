//! The client workload of the whole-node simulation, and the guarantees that the clients check.
//!
//! - **Queues.** No job is delivered twice, none is lost unless a pop had an unknown outcome, a
//!   blocked client is woken, and no timeout ends early.
//! - **Transactions.** `MULTI`, `WATCH`, scripts and multi-key commands keep totals constant.
//! - **Counters.** Pipelined writes of one key, which a cluster batches, count once and in order.
//! - **`WAIT`** reports no more replicas than hold the write.
//! - **Tracking.** A cached value is invalidated once it is stale.
//! - **Pub/sub.** Messages and keyspace notifications arrive in order, and without gaps on a
//!   standalone node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_protocol::resp::RedisReply;

use super::client::Request;

const CACHED_KEYS: usize = 3;
/// Commands that reply with a count. The list becomes a large collection.
const COUNTERS: [&str; 3] =
    ["INCR n", "RPUSH l an-element-that-makes-the-list-grow", "HINCRBY h f 1"];
/// The errors that a fault in a cluster may cause.
const CLUSTER_ERRORS: [&str; 3] = ["NOREPLICAS", "TRYAGAIN", "ERR outcome unknown"];
const TRANSFER: &str = "redis.call('DECR',KEYS[1])\tfor\ti=1,tonumber(ARGV[1])\tdo\tend\treturn\tredis.call('INCR',KEYS[2])";
const SUM: &str =
    "local\ts=0\tfor\t_,k\tin\tipairs(KEYS)\tdo\ts=s+redis.call('GET',k)\tend\treturn\ts";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Creates the keys, and reads their final state.
    Admin,
    Producer,
    Consumer,
    Mover,
    Banker,
    Auditor,
    Writer,
    Tracker,
    Publisher,
    Subscriber,
    Counter,
}

impl Role {
    pub const ALL: [Self; 18] = {
        use Role::*;
        [
            Admin, Producer, Producer, Consumer, Consumer, Consumer, Mover, Banker, Banker,
            Auditor, Writer, Tracker, Tracker, Publisher, Subscriber, Counter, Counter, Counter,
        ]
    };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Waiting,
    Setup,
    Load,
    Drain,
    Done,
}

/// The meaning of a request's last reply.
#[derive(Clone, Copy, Debug)]
pub enum Step {
    Setup,
    Push(u64),
    /// A blocking pop with this timeout in milliseconds.
    Pop(u64),
    /// Any reply is right.
    Write,
    /// The numbers in the reply add up to this.
    Audit(i64),
    Wait(u64),
    /// Every reply is a new value of this counter, above the one that was known before.
    Count(usize, i64),
    Read(usize),
    Subscribe,
    Final,
}

/// Defects of the clients, which show that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    SplitTransactions,
    PushTwice,
    DropJobs,
    IgnoreInvalidations,
    OverstateReplicas,
    CountTwice,
}

/// How often each command has succeeded, and each fault or push has occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    pub fn count(&mut self, what: &str) {
        *self.0.entry(what.into()).or_default() += 1;
    }

    pub fn add(&mut self, other: &Self) {
        other.0.iter().for_each(|(what, count)| *self.0.entry(what.clone()).or_default() += count);
    }

    pub fn has(&self, what: &str) -> bool {
        self.0.contains_key(what)
    }

    pub fn missing(&self) -> Vec<&str> {
        let expected = "BLPOP BLMPOP BZPOPMIN BLMOVE EXEC WATCH EVAL RENAME COPY SMOVE SUNIONSTORE BITOP \
            MSETNX WAIT invalidate message stall move batch";
        expected.split(' ').filter(|what| !self.has(what)).collect()
    }
}

/// What the clients know of one of the [`COUNTERS`].
#[derive(Default)]
struct Counter {
    sent: i64,
    replies: BTreeSet<i64>,
}

impl Counter {
    fn check(&mut self, replies: &[RedisReply], mut previous: i64) -> Result<(), String> {
        for count in replies.iter().flat_map(numbers) {
            if count > self.sent || !self.replies.insert(count) {
                return Err("a write counts twice, or a count repeats".into());
            } else if count <= std::mem::replace(&mut previous, count) {
                return Err("a counter goes back".into());
            }
        }
        Ok(())
    }
}

pub struct Workload {
    random: Xoshiro256PlusPlus,
    is_cluster: bool,
    sabotage: Option<Sabotage>,
    pub phase: Phase,
    pub coverage: Coverage,
    pub crashed_at: Option<Duration>,
    /// The elements of the token and of the two sets together. Many make them large collections.
    elements: i64,
    /// The source of job ids, written values and message numbers.
    serial: u64,
    pushed: BTreeSet<u64>,
    consumed: BTreeSet<u64>,
    unknown_pops: usize,
    counters: [Counter; COUNTERS.len()],
    /// The clients with a request in flight that the final read must follow.
    busy: BTreeSet<usize>,
    /// By client and key.
    cached: BTreeMap<(usize, usize), i64>,
    final_values: Vec<i64>,
    published: u64,
    /// Messages up to this number came from earlier connections, and may arrive at any time.
    superseded: u64,
    /// The number of the subscriber's last message since it connected.
    last_message: Option<u64>,
    /// The keyspace notifications of the first cached key, if the subscriber has never missed any.
    notifications: Option<i64>,
}

impl Workload {
    pub fn new(seed: u64, is_cluster: bool, sabotage: Option<Sabotage>) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        Self {
            elements: if random.random_bool(0.3) { 700 } else { 6 },
            random,
            is_cluster,
            sabotage,
            phase: Phase::Waiting,
            coverage: Coverage::default(),
            crashed_at: None,
            serial: 0,
            pushed: BTreeSet::new(),
            consumed: BTreeSet::new(),
            unknown_pops: 0,
            counters: Default::default(),
            busy: BTreeSet::new(),
            cached: BTreeMap::new(),
            final_values: Vec::new(),
            published: 0,
            superseded: 0,
            last_message: None,
            notifications: None,
        }
    }

    /// The next pipeline of a client. `@x` begins a key of the group `x`: in a cluster a group shares a
    /// hash tag, and on a standalone node it spans the cores.
    pub fn next(&mut self, client: usize, role: Role, is_new: bool) -> Option<(Step, Vec<String>)> {
        let (step, mut text) = self.choose(client, role, is_new)?;
        if self.sabotage == Some(Sabotage::SplitTransactions) && role == Role::Banker {
            text = text.replace("MULTI;", "").replace(";EXEC", "");
        }
        for group in ["q", "a", "t", "s", "b", "m"] {
            text = text.replace(
                &format!("@{group}"),
                &if self.is_cluster { format!("{{{group}}}") } else { group.into() },
            );
        }
        if !matches!(role, Role::Admin | Role::Consumer) {
            self.busy.insert(client);
        }
        Some((step, text.split(';').map(String::from).collect()))
    }

    fn choose(&mut self, client: usize, role: Role, is_new: bool) -> Option<(Step, String)> {
        let [one, other] = [(); 2].map(|()| self.random.random_range(0..4));
        let (queue, cached) = (one % 2, one % CACHED_KEYS);
        let timeout = self.random.random_range(1..200);
        let seconds = timeout as f64 / 1000.0;
        self.serial += 1;
        let serial = self.serial;
        Some(match (self.phase, role) {
            (Phase::Setup, Role::Admin) if self.notifications.is_some() => {
                (Step::Setup, self.setup())
            }
            (Phase::Drain, Role::Admin) if self.busy.is_empty() => {
                (Step::Final, "LLEN @q0;LLEN @q1;LLEN @qw;ZCARD @qz;GET c0;GET c1;GET c2".into())
            }
            (Phase::Drain, Role::Consumer) => {
                let is_first = Role::ALL.iter().position(|it| *it == role) == Some(client);
                (
                    Step::Pop(0),
                    if is_first { "BZPOPMIN @qz 0" } else { "BLPOP @q0 @q1 @qw 0" }.into(),
                )
            }
            (Phase::Load, Role::Producer) => (
                Step::Push(serial),
                match other {
                    _ if self.sabotage == Some(Sabotage::PushTwice) => {
                        format!("RPUSH @q0 {serial} {serial}")
                    }
                    _ if self.sabotage == Some(Sabotage::DropJobs) => {
                        format!("RPUSH elsewhere {serial}")
                    }
                    0 => format!("ZADD @qz {serial} {serial}"),
                    1 => format!("MULTI;RPUSH @q{queue} {serial};EXEC"),
                    2 => format!(
                        "EVAL return\tredis.call('LPUSH',KEYS[1],ARGV[1]) 1 @q{queue} {serial}"
                    ),
                    _ => format!("RPUSH @q{queue} {serial}"),
                },
            ),
            (Phase::Load, Role::Consumer) => (
                Step::Pop(timeout),
                match other {
                    0 => format!("BZPOPMIN @qz {seconds}"),
                    1 => format!("BLMPOP {seconds} 2 @qw @q{queue} RIGHT"),
                    2 => format!("BRPOP @q{queue} {seconds}"),
                    _ => format!("BLPOP @q0 @q1 @qw {seconds}"),
                },
            ),
            (Phase::Load, Role::Mover) => {
                (Step::Write, format!("BLMOVE @q{queue} @qw LEFT RIGHT {seconds}"))
            }
            (Phase::Load, Role::Banker) => (Step::Write, self.transfer(one, other)),
            (Phase::Load, Role::Auditor) => self.audit(),
            (Phase::Load, Role::Counter) => self.count(one % COUNTERS.len()),
            (Phase::Load, Role::Writer) if other < 2 => (Step::Write, format!("INCR c{cached}")),
            (Phase::Load, Role::Writer) => write_and_wait(serial, other - 1, timeout),
            (Phase::Load, Role::Tracker) if is_new => {
                (Step::Subscribe, "HELLO 3;CLIENT TRACKING on".into())
            }
            (Phase::Load, Role::Tracker) => (Step::Read(cached), format!("GET c{cached}")),
            (Phase::Load, Role::Publisher) => {
                self.published += 1;
                (Step::Write, format!("PUBLISH news {}", self.published))
            }
            (Phase::Setup | Phase::Load, Role::Subscriber) if is_new => {
                (Step::Subscribe, "HELLO 3;SUBSCRIBE news;SUBSCRIBE __keyspace@0__:c0".into())
            }
            _ => return None,
        })
    }

    fn setup(&self) -> String {
        let elements =
            Vec::from_iter((0..self.elements).map(|it| format!("element{it}"))).join(" ");
        let events = if self.is_cluster { "" } else { "CONFIG SET notify-keyspace-events K$;" };
        format!(
            "{events}MSET @a0 0 @a1 0 @a2 0 @a3 0;DEL @t0;RPUSH @t0 {elements};SADD @s0 {elements}"
        )
    }

    /// A write of several keys that keeps every audited total.
    fn transfer(&mut self, one: usize, other: usize) -> String {
        let (set, element) = (one % 2, self.random.random_range(0..self.elements.min(10)));
        // The longer loop makes the script pause between its two writes.
        let iterations = [0, 0, 0, 60_000][self.random.random_range(0..4)];
        let (other_set, serial, bit) = (1 - set, self.serial, other % 2);
        match self.random.random_range(0..11) {
            0 | 1 => format!("MULTI;DECR @a{one};INCR @a{other};EXEC"),
            2 => format!("WATCH @a{one};GET @a{one};MULTI;DECR @a{one};INCR @a{other};EXEC"),
            3 | 4 => format!("EVAL {TRANSFER} 2 @a{one} @a{other} {iterations}"),
            5 => format!("RENAME @t{set} @t{other_set}"),
            6 => format!("MULTI;COPY @t{set} @t2;DEL @t{set};RENAMENX @t2 @t{other_set};EXEC"),
            7 => format!("COPY @t{set} @t3 REPLACE"),
            8 => format!("SMOVE @s{set} @s{other_set} element{element}"),
            9 => format!("MULTI;SETBIT @b0 {element} {bit};SETBIT @b1 {element} {bit};EXEC"),
            _ if set == 0 => format!("MSETNX @m0 {serial} @m1 -{serial}"),
            _ => "MULTI;DEL @m0;DEL @m1;EXEC".into(),
        }
    }

    fn count(&mut self, number: usize) -> (Step, String) {
        let (counter, length) = (&mut self.counters[number], self.random.random_range(1..12));
        counter.sent += length;
        let repeats = if self.sabotage == Some(Sabotage::CountTwice) { 2 } else { 1 };
        let known = counter.replies.last().copied().unwrap_or(0);
        (Step::Count(number, known), vec![COUNTERS[number]; repeats * length as usize].join(";"))
    }

    fn audit(&mut self) -> (Step, String) {
        let (total, text) = match self.random.random_range(0..7) {
            0 => (0, "MULTI;GET @a0;GET @a1;GET @a2;GET @a3;EXEC".into()),
            1 => (0, format!("EVAL {SUM} 4 @a0 @a1 @a2 @a3")),
            2 => (self.elements, "MULTI;LLEN @t0;LLEN @t1;LLEN @t2;EXEC".into()),
            3 => (self.elements, "MULTI;SCARD @s0;SCARD @s1;EXEC".into()),
            4 => (self.elements, "SUNIONSTORE @s2 @s0 @s1".into()),
            5 => (0, "BITOP XOR @b2 @b0 @b1;BITCOUNT @b2".into()),
            _ => (0, "MULTI;GET @m0;GET @m1;EXEC".into()),
        };
        (Step::Audit(total), text)
    }

    /// Checks the replies to a request. `copies` counts the nodes that hold a number under a key.
    pub fn replied(
        &mut self,
        client: usize,
        request: &Request,
        now: Duration,
        copies: impl FnOnce(&str, u64) -> usize,
    ) -> Result<(), String> {
        self.busy.remove(&client);
        let last = request.replies.last().expect("a request has a command");
        if let Step::Count(number, known) = request.step {
            self.counters[number].check(&request.replies, known)?;
        }
        if let Some(error) = request.replies.iter().find_map(unexpected_error) {
            self.unknown_pops += usize::from(matches!(request.step, Step::Pop(_)));
            let is_excused =
                self.is_cluster && CLUSTER_ERRORS.iter().any(|it| error.starts_with(it));
            return if is_excused { Ok(()) } else { Err("an unexpected error".into()) };
        }
        if !matches!(last, RedisReply::Nothing | RedisReply::Error(_)) {
            request
                .commands
                .iter()
                .filter_map(|it| it.split(' ').next())
                .for_each(|it| self.coverage.count(it));
        }
        match request.step {
            Step::Setup => self.phase = Phase::Load,
            Step::Push(job) => _ = self.pushed.insert(job),
            Step::Pop(timeout) if *last == RedisReply::Nothing => {
                // The node's clock counts whole milliseconds, and may step forward to the cluster's time.
                let slack = Duration::from_millis(if self.is_cluster { 51 } else { 1 });
                if timeout == 0 || now + slack < request.sent_at + Duration::from_millis(timeout) {
                    return Err("the timeout ended early".into());
                }
            }
            Step::Pop(_) => {
                let job = numbers(last).pop().ok_or("no job")? as u64;
                if !self.consumed.insert(job) {
                    return Err("a job is delivered twice".into());
                }
            }
            Step::Audit(total) if numbers(last).iter().sum::<i64>() != total => {
                return Err("the total has changed".into());
            }
            Step::Wait(value) if self.crashed_at.is_none_or(|at| at < request.sent_at) => {
                let overstated = i64::from(self.sabotage == Some(Sabotage::OverstateReplicas));
                let copies = copies(&format!("{{w}}{value}"), value);
                if last.number().ok_or("no count")? + overstated >= copies as i64 {
                    return Err("WAIT counts a replica without the write".into());
                }
            }
            Step::Read(key) => {
                _ = self.cached.insert((client, key), numbers(last).pop().unwrap_or(0))
            }
            Step::Subscribe if self.phase == Phase::Setup => self.notifications = Some(0),
            Step::Final => {
                let values =
                    Vec::from_iter(request.replies.iter().map(|it| numbers(it).pop().unwrap_or(0)));
                if values[..4] == [0; 4] {
                    (self.phase, self.final_values) = (Phase::Done, values[4..].into());
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Handles an invalidation, a message or a keyspace notification.
    pub fn pushed(&mut self, client: usize, push: &RedisReply) -> Result<(), String> {
        let (kind, contents) = (push.list()[0].text(), &push.list()[1..]);
        self.coverage.count(&kind);
        match (&*kind, contents) {
            ("invalidate", _) if self.sabotage == Some(Sabotage::IgnoreInvalidations) => {}
            ("invalidate", [keys]) => {
                let is_named =
                    |key: usize| keys.list().iter().any(|it| it.text() == format!("c{key}"));
                self.cached.retain(|(of, key), _| {
                    *of != client || *keys != RedisReply::Nothing && !is_named(*key)
                });
            }
            ("message", [channel, message]) if channel.text() == "news" => {
                let number: u64 = message.text().parse().map_err(|_| "no number")?;
                if number <= self.superseded {
                    return Ok(());
                }
                let last = self.last_message.replace(number);
                if last.is_some_and(|last| {
                    if self.is_cluster { number <= last } else { number != last + 1 }
                }) {
                    return Err(format!("message {number} follows {last:?}"));
                }
            }
            ("message", _) => self.notifications = self.notifications.map(|count| count + 1),
            _ => return Err(format!("an unexpected push: {push:?}")),
        }
        Ok(())
    }

    /// A client's connection has ended, with the outcome of `step` unknown.
    pub fn disconnected(&mut self, client: usize, step: Option<Step>) {
        self.busy.remove(&client);
        self.cached.retain(|(of, _), _| *of != client);
        self.unknown_pops += usize::from(matches!(step, Some(Step::Pop(_))));
        // The order of messages holds only between two connections.
        if matches!(Role::ALL[client], Role::Publisher | Role::Subscriber) {
            (self.last_message, self.notifications) = (None, None);
            self.superseded = self.published;
        }
    }

    /// Whether every cached value is current, and every keyspace notification has arrived.
    pub fn is_caught_up(&self) -> bool {
        self.cached.iter().all(|((_, key), value)| *value >= self.final_values[*key])
            && (self.is_cluster
                || self.notifications.is_none_or(|count| count == self.final_values[0]))
    }

    pub fn check_jobs(&self) -> Result<(), String> {
        let lost = Vec::from_iter(self.pushed.difference(&self.consumed));
        match lost.len() <= self.unknown_pops {
            true => Ok(()),
            false => {
                Err(format!("jobs are lost: {lost:?}, after {} unknown pops", self.unknown_pops))
            }
        }
    }
}

/// The first error in a reply, except that of renaming a key that is elsewhere.
fn unexpected_error(reply: &RedisReply) -> Option<&str> {
    match reply {
        RedisReply::Error(error) if error != "ERR no such key" => Some(error),
        RedisReply::List(items) => items.iter().find_map(unexpected_error),
        _ => None,
    }
}

/// The integers and numeric strings in a reply.
fn numbers(reply: &RedisReply) -> Vec<i64> {
    match reply {
        RedisReply::Number(number) => vec![*number],
        RedisReply::Bytes(_) => reply.text().parse().into_iter().collect(),
        RedisReply::List(items) => items.iter().flat_map(numbers).collect(),
        _ => Vec::new(),
    }
}

/// Each write has its own key, since that of a lost connection can arrive after later ones.
fn write_and_wait(serial: u64, replicas: usize, timeout: u64) -> (Step, String) {
    (Step::Wait(serial), format!("SET {{w}}{serial} {serial};WAIT {replicas} {timeout}"))
}
