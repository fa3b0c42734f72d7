//! Generates what the clients send, and what goes wrong meanwhile.
//!
//! Each group of clients uses only a few kinds of command and request (swarm testing). A rare
//! combination, such as two conditional scripts with no deletion between them, then fills whole
//! histories.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use ringlane_simulation::Fault;

use super::model::{KEYS, PADDING};
use crate::commands::pick;
use crate::explore::Random;

const CLIENTS: usize = 3;
/// `K` is a key, `M` one that mostly this client writes, `Q` one that mostly holds a list, and `V` a
/// value that occurs only once.
const COMMANDS: [&str; 18] = [
    "GET K",
    "SET K V",
    "SET K V",
    "SETNX K V",
    "GETDEL K",
    "DEL K",
    "DEL K K",
    "INCR K",
    "APPEND K V",
    "MGET K K K",
    "MSET K V K V",
    "EXISTS K K",
    "RENAME K K",
    "RPUSH Q V",
    "LPOP Q",
    "LRANGE Q 0 -1",
    "LMOVE Q K LEFT RIGHT",
    "PUBLISH @news V",
];
/// Each group has one of these, so that something writes and something observes.
const STAPLES: [&[&str]; 7] = [
    &["SET M V"],
    &["SET K V", "MGET @a @b"],
    &["SET K V", "GETDEL K"],
    &["SET K V", "GET K"],
    &["INCR K", "GET K"],
    &["APPEND K V", "PUBLISH @news V"],
    &["RPUSH Q V", "BLPOP Q 0.02"],
];
/// With long values, replies exceed the server's buffers.
const LONG_COMMANDS: [&str; 3] =
    ["MSET @a ~V @b ~V @c ~V", "SET K ~V", "MGET @a @b @c @a @b @c @a @b @c @a @b @c @a @b @c"];

/// What a client sends before it waits for replies.
#[derive(Clone, Debug)]
pub enum Request {
    Pipeline(Vec<String>),
    Multi(Vec<String>),
    /// `WATCH` and `GET` of a key, and after their replies a transaction.
    Watched {
        key: usize,
        commands: Vec<String>,
    },
    /// A script that does nothing if the key `unless` exists, and loops between its commands.
    Script {
        unless: Option<usize>,
        loops: u32,
        commands: Vec<String>,
    },
}

/// Clients of one group use the same keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId {
    pub group: usize,
    pub number: usize,
}

#[derive(Clone, Debug)]
pub enum Disturbance {
    Fault {
        fault: Fault,
        node: usize,
        length: Duration,
    },
    Join,
    Leave {
        node: usize,
    },
    Promote {
        node: usize,
    },
    /// Another client fills the memory, or frees it if it has filled it.
    FillMemory,
}

#[derive(Clone, Debug)]
pub enum Deed {
    /// The client sends this as soon as it has the replies to its earlier requests.
    Send {
        client: ClientId,
        node: usize,
        request: Request,
    },
    Disconnect(ClientId),
    Disturb(Disturbance),
}

/// A deed with its time since the start.
#[derive(Clone, Debug)]
pub struct Step(pub Duration, pub Deed);

/// The size of a plan. Groups start in waves, and a disturbance accompanies each wave.
pub struct Planner {
    /// The nodes at the start, including routers.
    pub nodes: usize,
    pub waves: u32,
    pub wave_time: Duration,
    pub groups_per_wave: usize,
    /// Whether the first group has long values.
    pub has_long_values: bool,
    /// Without any, clients are not disconnected either.
    pub faults: Vec<Fault>,
    pub changes_size: bool,
    /// Whether the leader is moved, and the memory filled.
    pub has_log: bool,
}

impl Planner {
    pub fn plan(&self, random: &mut Random) -> Vec<Step> {
        let mut steps = Vec::new();
        for wave in 0..self.waves {
            let start = self.wave_time * wave + self.wave_time / 2;
            for index in 0..self.groups_per_wave {
                let group = wave as usize * self.groups_per_wave + index;
                self.plan_group(group, start, random, &mut steps);
            }
            if self.faults.is_empty() {
                continue;
            }
            for _ in 0..random.random_range(1..=2) {
                // Most strike while requests are in flight. The others have begun before.
                let at = match random.random_bool(0.7) {
                    true => {
                        start + Duration::from_millis(1) + up_to(Duration::from_millis(6), random)
                    }
                    false => start - up_to(self.wave_time / 2, random),
                };
                steps.push(Step(at, Deed::Disturb(self.disturbance(random))));
            }
        }
        steps.sort_by_key(|step| step.0);
        steps
    }

    fn disturbance(&self, random: &mut Random) -> Disturbance {
        let node = random.random_range(0..self.nodes);
        let fault = match pick(&self.faults, random) {
            Fault::Cut(_) => Fault::Cut((node + 1) % self.nodes),
            Fault::ClockStep(_) => Fault::ClockStep(pick(&[-3600, -20, -2, 2, 20, 3600], random)),
            fault => fault,
        };
        let choices = if self.has_log {
            14
        } else if self.changes_size {
            8
        } else {
            1
        };
        match random.random_range(0..choices) {
            6 => Disturbance::Join,
            7 => Disturbance::Leave { node },
            8 => Disturbance::Promote { node },
            9 => Disturbance::FillMemory,
            _ => Disturbance::Fault { fault, node, length: up_to(2 * self.wave_time, random) },
        }
    }

    fn plan_group(
        &self,
        group: usize,
        start: Duration,
        random: &mut Random,
        steps: &mut Vec<Step>,
    ) {
        let mut swarm = match self.has_long_values && group == 0 {
            true => Swarm {
                commands: LONG_COMMANDS.into(),
                forms: vec![Form::Command],
                keys: KEYS.len(),
                values: 0,
                has_one_writer: false,
            },
            false => Swarm::new(random),
        };
        let spread = pick(&[Duration::ZERO, self.wave_time / 50, 2 * self.wave_time], random);
        for number in 0..CLIENTS {
            let (client, node) = (ClientId { group, number }, random.random_range(0..self.nodes));
            for index in 0..random.random_range(1..=5) {
                let delay = if index < 2 { Duration::from_millis(3) } else { spread };
                let request = swarm.request(number, random);
                steps
                    .push(Step(start + up_to(delay, random), Deed::Send { client, node, request }));
            }
            if !self.faults.is_empty() && random.random_bool(0.05) {
                let at = start + up_to(Duration::from_millis(8), random);
                steps.push(Step(at, Deed::Disconnect(client)));
            }
        }
    }
}

fn up_to(limit: Duration, random: &mut Random) -> Duration {
    Duration::from_micros(random.random_range(0..=limit.as_micros() as u64))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Command,
    Pipeline,
    Multi,
    Watched,
    Script,
    ConditionalScript,
}

/// What one group draws from.
struct Swarm {
    commands: Vec<&'static str>,
    forms: Vec<Form>,
    keys: usize,
    values: u32,
    /// Whether all clients but the first only watch the keys.
    has_one_writer: bool,
}

impl Swarm {
    fn new(random: &mut Random) -> Self {
        use Form::*;
        if random.random_bool(0.25) {
            // Transactions that depend on one key and write another.
            let forms = vec![pick(&[Watched, Watched, ConditionalScript], random)];
            return Self {
                commands: STAPLES[0].into(),
                forms,
                keys: 3,
                values: 0,
                has_one_writer: false,
            };
        }
        if random.random_bool(0.2) {
            let (commands, forms) = (vec!["SET K V"], vec![Pipeline]);
            return Self { commands, forms, keys: 3, values: 0, has_one_writer: true };
        }
        let forms = [
            Command,
            Pipeline,
            Pipeline,
            Multi,
            Watched,
            Script,
            ConditionalScript,
            ConditionalScript,
        ];
        let [form_count, command_count] = [1..=2, 0..=4].map(|range| random.random_range(range));
        let mut commands = Vec::from_iter(COMMANDS.sample(random, command_count).copied());
        commands.extend(pick(&STAPLES, random));
        let forms = forms.sample(random, form_count).copied().collect();
        Self {
            commands,
            forms,
            keys: pick(&[1, 2, 2, 2, 3], random),
            values: 0,
            has_one_writer: false,
        }
    }

    fn request(&mut self, client: usize, random: &mut Random) -> Request {
        if self.has_one_writer && client > 0 {
            return Request::Pipeline(vec!["MGET @a @b @c".into(); 3]);
        }
        let form = pick(&self.forms, random);
        let count_max = if self.has_one_writer { 8 } else { 3 };
        let count = if form == Form::Command { 1 } else { random.random_range(1..=count_max) };
        let commands = Vec::from_iter((0..count).map(|_| self.command(client, random)));
        let key = random.random_range(0..self.keys);
        let loops = if random.random_bool(0.1) { 30_000 } else { 0 };
        match form {
            Form::Command | Form::Pipeline => Request::Pipeline(commands),
            Form::Multi => Request::Multi(commands),
            Form::Watched => Request::Watched { key, commands },
            Form::Script => Request::Script { unless: None, loops, commands },
            Form::ConditionalScript => Request::Script { unless: Some(key), loops, commands },
        }
    }

    fn command(&mut self, client: usize, random: &mut Random) -> String {
        let words = pick(&self.commands, random).split(' ').map(|word| match word {
            "Q" if random.random_bool(0.8) => KEYS[2].into(),
            "M" => KEYS[client % self.keys].into(),
            "K" | "Q" => pick(&KEYS[..self.keys], random).into(),
            "V" | "~V" => {
                // The gaps keep the results of increments apart from other values.
                self.values += 100;
                format!("{}{}", word.matches(PADDING).collect::<String>(), self.values)
            }
            word => word.to_owned(),
        });
        Vec::from_iter(words).join(" ")
    }
}
