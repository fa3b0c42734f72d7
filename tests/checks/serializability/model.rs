//! What one Redis would reply: the sequential specification of a group's three keys and channel.

use std::collections::VecDeque;
use std::fmt;

use ringlane_testing::linearizability::Operation;

/// The reply of a command that Redis rejects, such as `INCR` of a list.
pub const REJECTED: &str = "rejected";
pub const NIL: &str = "nil";
/// In a value, this character stands for [`PADDING_BYTES`] of itself.
pub const PADDING: char = '~';
pub const PADDING_BYTES: usize = 600_000;
/// The keys, in the order of their index. The player replaces `@` by the group's prefix.
pub const KEYS: [&str; 3] = ["@a", "@b", "@c"];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Value {
    Text(String),
    List(VecDeque<String>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    values: [Option<Value>; KEYS.len()],
    /// The watches whose key has not changed.
    watches: Vec<Watch>,
    /// The number of messages that the subscriber has got.
    messages: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Watch {
    /// A watch ends with its connection, but an `EXEC` that was sent on it may still take effect.
    pub connection: u64,
    pub key: usize,
}

/// A command with its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub text: String,
    /// `None` if any reply is right.
    pub reply: Option<String>,
    /// For a `PUBLISH` whose message arrived, the number of messages before it.
    pub position: Option<usize>,
}

/// What must hold when an action takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    None,
    /// A script has found this key present, or absent.
    Exists {
        key: usize,
        exists: bool,
    },
    /// The action is the `WATCH` itself, and always possible.
    Watches(Watch),
    /// An `EXEC` has succeeded.
    Unchanged(Watch),
}

/// Something that takes effect at one moment: a command, a transaction or a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub client: usize,
    /// The number of the client's pipeline, and the action's index in it.
    pub pipeline: (u64, usize),
    pub condition: Condition,
    pub calls: Vec<Call>,
    pub is_transaction: bool,
    /// Whether it may overtake earlier actions of its pipeline that use other keys.
    pub may_overtake: bool,
    pub is_optional: bool,
    /// Its outcome was unknown, so it may take effect after later actions of its pipeline.
    pub may_be_late: bool,
}

impl Call {
    pub fn name(&self) -> &str {
        self.text.split(' ').next().expect("a command has a name")
    }

    /// Whether its reply shows that it has changed nothing.
    pub fn is_read(&self) -> bool {
        match (self.name(), self.reply.as_deref()) {
            ("GET" | "MGET" | "EXISTS" | "LRANGE", _) | (_, Some(REJECTED | NIL)) => true,
            ("DEL" | "SETNX", reply) => reply == Some("0"),
            _ => false,
        }
    }
}

impl Action {
    /// A command outside a transaction.
    pub fn plain(client: usize, pipeline: (u64, usize), calls: Vec<Call>) -> Self {
        Self {
            client,
            pipeline,
            condition: Condition::None,
            calls,
            is_transaction: false,
            may_overtake: false,
            is_optional: false,
            may_be_late: false,
        }
    }

    pub fn shares_key_with(&self, other: &Self) -> bool {
        (0..KEYS.len()).any(|key| self.uses(key) && other.uses(key))
    }

    fn uses(&self, wanted: usize) -> bool {
        let is_condition = match self.condition {
            Condition::Exists { key, .. } => key == wanted,
            Condition::Watches(watch) | Condition::Unchanged(watch) => watch.key == wanted,
            Condition::None => false,
        };
        is_condition || self.calls.iter().any(|call| call.text.contains(KEYS[wanted]))
    }
}

impl Operation for Action {
    type State = State;

    fn apply(&self, state: &State) -> Option<State> {
        let mut state = state.clone();
        match self.condition {
            Condition::None => {}
            Condition::Exists { key, exists } => {
                (state.values[key].is_some() == exists).then_some(())?
            }
            Condition::Watches(watch) => {
                state.watches.retain(|it| it.connection != watch.connection);
                state.watches.push(watch);
            }
            Condition::Unchanged(watch) => state.watches.contains(&watch).then_some(())?,
        }
        for call in &self.calls {
            if let Some(position) = call.position {
                (state.messages == position).then_some(())?;
                state.messages += 1;
            }
            let before = state.values.clone();
            let reply = state.execute(&call.text).unwrap_or(REJECTED.into());
            call.reply.as_ref().is_none_or(|it| *it == reply).then_some(())?;
            state.watches.retain(|watch| state.values[watch.key] == before[watch.key]);
        }
        Some(state)
    }

    fn is_read(&self) -> bool {
        !matches!(self.condition, Condition::Watches(_)) && self.calls.iter().all(Call::is_read)
    }

    fn follows(&self, other: &Self) -> bool {
        self.pipeline.0 == other.pipeline.0
            && self.pipeline.1 > other.pipeline.1
            && !other.may_be_late
            && (!self.may_overtake || self.shares_key_with(other))
    }

    fn is_optional(&self) -> bool {
        self.is_optional
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "client {}{}",
            self.client,
            if self.is_transaction { " atomically" } else { "" }
        )?;
        if self.condition != Condition::None {
            write!(f, " {:?}", self.condition)?;
        }
        for Call { text, reply, position } in &self.calls {
            write!(f, "; {text} -> {}", reply.as_deref().unwrap_or("?"))?;
            position.iter().try_for_each(|position| write!(f, " (message {position})"))?;
        }
        Ok(())
    }
}

pub fn key_index(key: &str) -> usize {
    KEYS.iter().position(|it| *it == key).expect("one of the group's keys")
}

pub fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(" "))
}

impl State {
    /// The reply to a command. `None` if Redis rejects it.
    fn execute(&mut self, command: &str) -> Option<String> {
        let ok = || Some("OK".to_owned());
        match *Vec::from_iter(command.split(' ')) {
            ["GET", key] => Some(self.text(key)?.unwrap_or(NIL.into())),
            ["GETDEL", key] => self.text(key)?.map_or(Some(NIL.into()), |text| {
                *self.value(key) = None;
                Some(text)
            }),
            ["MGET", ref keys @ ..] => {
                Some(list(keys.iter().map(|key| self.text(key).flatten().unwrap_or(NIL.into()))))
            }
            ["EXISTS", ref keys @ ..] => {
                Some(keys.iter().filter(|key| self.value(key).is_some()).count().to_string())
            }
            ["DEL", ref keys @ ..] => {
                Some(keys.iter().filter_map(|key| self.value(key).take()).count().to_string())
            }
            ["SET" | "MSET", ref pairs @ ..] => {
                pairs.chunks(2).for_each(|pair| self.set(pair[0], pair[1].into()));
                ok()
            }
            ["SETNX", key, value] => {
                let is_new = self.value(key).is_none();
                self.value(key).get_or_insert(Value::Text(value.into()));
                Some(u8::from(is_new).to_string())
            }
            ["INCR", key] => {
                let number = self.text(key)?.map_or(Some(0), |text| text.parse::<i64>().ok())?;
                let text = number.checked_add(1)?.to_string();
                self.set(key, text.clone());
                Some(text)
            }
            ["APPEND", key, value] => {
                let text = self.text(key)?.unwrap_or_default() + value;
                let length = text.len() + text.matches(PADDING).count() * (PADDING_BYTES - 1);
                self.set(key, text);
                Some(length.to_string())
            }
            ["RENAME", from, to] => {
                *self.value(to) = Some(self.value(from).take()?);
                ok()
            }
            ["PUBLISH", ..] => ok(),
            ref words => self.execute_on_lists(words),
        }
    }

    fn execute_on_lists(&mut self, words: &[&str]) -> Option<String> {
        Some(match *words {
            ["LRANGE", key, "0", "-1"] => list(self.list(key)?.into_iter()),
            ["RPUSH", key, value] => self.push(key, value.into())?.to_string(),
            ["LPOP", key] => self.pop(key)?.unwrap_or(NIL.into()),
            ["BLPOP", key, _] => {
                self.pop(key)?.map_or(NIL.into(), |job| list([key.into(), job].into_iter()))
            }
            ["LMOVE", from, to, "LEFT", "RIGHT"] if !self.list(from)?.is_empty() => {
                self.list(to)?;
                let job = self.pop(from)??;
                self.push(to, job.clone())?;
                job
            }
            ["LMOVE", ..] => NIL.into(),
            _ => unreachable!("the model lacks {words:?}"),
        })
    }

    fn value(&mut self, key: &str) -> &mut Option<Value> {
        &mut self.values[key_index(key)]
    }

    fn set(&mut self, key: &str, text: String) {
        *self.value(key) = Some(Value::Text(text));
    }

    /// `None` if the key holds a list.
    fn text(&mut self, key: &str) -> Option<Option<String>> {
        match self.value(key) {
            Some(Value::List(_)) => None,
            Some(Value::Text(text)) => Some(Some(text.clone())),
            None => Some(None),
        }
    }

    /// `None` if the key holds a string.
    fn list(&mut self, key: &str) -> Option<VecDeque<String>> {
        match self.value(key) {
            Some(Value::Text(_)) => None,
            Some(Value::List(jobs)) => Some(jobs.clone()),
            None => Some(VecDeque::new()),
        }
    }

    fn push(&mut self, key: &str, job: String) -> Option<usize> {
        let mut jobs = self.list(key)?;
        jobs.push_back(job);
        let length = jobs.len();
        *self.value(key) = Some(Value::List(jobs));
        Some(length)
    }

    fn pop(&mut self, key: &str) -> Option<Option<String>> {
        let mut jobs = self.list(key)?;
        let job = jobs.pop_front();
        *self.value(key) = (!jobs.is_empty()).then_some(Value::List(jobs));
        Some(job)
    }
}
