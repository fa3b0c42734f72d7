//! Turns a request into the bytes that a client sends, and its replies into events of a history.

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::encode;
use ringlane_testing::linearizability::{Event, Operation};

use super::model::{
    Action, Call, Condition, KEYS, NIL, PADDING, PADDING_BYTES, REJECTED, Watch, list,
};
use super::plan::Request;
use crate::commands::error_of;
use crate::explore::Report;

/// Takes the key whose existence cancels it, a number of loops, and commands.
const SCRIPT: &str = "
    if ARGV[1] ~= '' and redis.call('EXISTS', ARGV[1]) == 1 then return 'cancelled' end
    local replies = {}
    for i = 3, #ARGV do
        local words = {}
        for word in string.gmatch(ARGV[i], '%S+') do words[#words + 1] = word end
        replies[i - 2] = redis.pcall(unpack(words))
        for _ = 1, tonumber(ARGV[2]) do end
    end
    return replies";

/// The errors with which Redis rejects the commands of a plan. Any other error but a refusal leaves the
/// outcome of its request open.
const REJECTIONS: [&str; 4] =
    ["WRONGTYPE", "ERR value is not an integer", "ERR no such key", "ERR increment or decrement"];

/// The errors of a command that has had no effect. Coordinators do not promise that.
const REFUSALS: [&str; 3] = ["OOM", "NOREPLICAS", "EXECABORT"];

impl Request {
    fn commands(&self) -> &[String] {
        let (Self::Pipeline(commands)
        | Self::Multi(commands)
        | Self::Watched { commands, .. }
        | Self::Script { commands, .. }) = self;
        commands
    }

    pub fn publishes(&self) -> bool {
        self.commands().iter().any(|command| command.starts_with("PUBLISH"))
    }
}

/// One round trip.
pub struct Exchange {
    client: usize,
    /// Differs for each connection of a case.
    connection: u64,
    prefix: String,
    pub request: Request,
    /// For a transaction, the watch that the previous round trip has set.
    watch: Option<Watch>,
    /// Whether that round trip has tried to set one. A `WATCH` that fails makes `EXEC` abort.
    follows_watch: bool,
    began: u64,
    expected: usize,
    /// Each with the time of its arrival.
    replies: Vec<(RedisReply, u64)>,
}

impl Exchange {
    pub fn new(client: usize, connection: u64, prefix: String, request: Request) -> Self {
        Self {
            client,
            connection,
            prefix,
            request,
            watch: None,
            follows_watch: false,
            began: 0,
            expected: 0,
            replies: Vec::new(),
        }
    }

    /// The bytes to send.
    pub fn begin(&mut self, now: u64) -> Vec<u8> {
        let spell = |word: &str| match word.strip_prefix(PADDING) {
            Some(rest) => PADDING.to_string().repeat(PADDING_BYTES) + rest,
            None => word.replace('@', &self.prefix),
        };
        let words = |command: &str| Vec::from_iter(command.split(' ').map(spell));
        let commands = self.request.commands().iter();
        let pipeline: Vec<Vec<String>> = match self.request {
            Request::Pipeline(_) => commands.map(|it| words(it)).collect(),
            Request::Multi(_) => {
                let queued = commands.map(String::as_str);
                ["MULTI"].into_iter().chain(queued).chain(["EXEC"]).map(words).collect()
            }
            Request::Watched { key, .. } => {
                ["WATCH", "GET"].map(|name| words(&format!("{name} {}", KEYS[key]))).into()
            }
            Request::Script { unless, loops, .. } => {
                let (unless, loops) = (unless.map_or("", |key| KEYS[key]), loops.to_string());
                let arguments = ["3"].into_iter().chain(KEYS).chain([unless, &loops]);
                let arguments = arguments.chain(commands.map(String::as_str)).map(spell);
                vec![["EVAL".into(), SCRIPT.into()].into_iter().chain(arguments).collect()]
            }
        };
        (self.began, self.expected) = (now, pipeline.len());
        let mut bytes = Vec::new();
        pipeline.iter().for_each(|words| encode(words, &mut bytes));
        bytes
    }

    pub fn add_reply(&mut self, reply: RedisReply, now: u64) {
        assert!(!self.is_complete(), "a reply without a request: {reply:?}");
        self.replies.push((reply, now));
    }

    pub fn is_complete(&self) -> bool {
        self.replies.len() == self.expected
    }

    /// The first error that Redis would not have sent.
    pub fn cluster_error(&self) -> Option<&str> {
        self.replies.iter().find_map(|(reply, _)| cluster_error(reply))
    }

    /// The transaction that follows a `WATCH`.
    pub fn sequel(self) -> Option<Self> {
        let Request::Watched { key, commands } = self.request else { return None };
        let watch = error_of(&self.replies[0].0)
            .is_none()
            .then_some(Watch { connection: self.connection, key });
        Some(Self {
            watch,
            follows_watch: true,
            ..Self::new(self.client, self.connection, self.prefix, Request::Multi(commands))
        })
    }

    /// The code of a reply that is one of the [`REFUSALS`].
    fn refusal(&self, reply: &RedisReply) -> Option<&'static str> {
        let uses_quorums = self.prefix.starts_with('{');
        let error = error_of(reply).filter(|_| !uses_quorums)?;
        REFUSALS.into_iter().find(|code| error.starts_with(code))
    }

    /// Reply `index` with its time, unless it leaves the outcome open.
    fn outcome(&self, index: usize) -> Option<(&RedisReply, u64)> {
        let (reply, at) = self.replies.get(index)?;
        let is_known = |it: &RedisReply| self.refusal(it).is_some() || cluster_error(it).is_none();
        let has_outcome = match reply {
            RedisReply::List(replies) => replies.iter().all(is_known),
            _ => is_known(reply),
        };
        has_outcome.then_some((reply, *at))
    }

    /// What the replies so far say about the history. Counts the commands that have succeeded.
    pub fn events(&self, report: &mut Report) -> Vec<Event<Action>> {
        let plain = |index: usize, text: &str| {
            let (reply, ended) = self.outcome(index).unzip();
            let calls = Vec::from_iter(self.call(text, reply));
            let action = Action::plain(self.client, (self.began, index), calls);
            Event { action, began: self.began, ended }
        };
        let (form, mut events) = match self.request {
            Request::Pipeline(ref commands) => {
                let events = commands.iter().enumerate().map(|(index, text)| plain(index, text));
                (if commands.len() > 1 { "pipeline" } else { "command" }, events.collect())
            }
            Request::Watched { key, .. } => {
                let mut watch = plain(0, "WATCH");
                watch.action.calls.clear();
                watch.action.condition =
                    Condition::Watches(Watch { connection: self.connection, key });
                ("WATCH", vec![watch, plain(1, &format!("GET {}", KEYS[key]))])
            }
            Request::Multi(_) => {
                let condition = self.watch.map_or(Condition::None, Condition::Unchanged);
                ("EXEC", Vec::from_iter(self.transaction(condition)))
            }
            Request::Script { unless, .. } => {
                let absent = |key| Condition::Exists { key, exists: false };
                ("EVAL", Vec::from_iter(self.transaction(unless.map_or(Condition::None, absent))))
            }
        };
        self.replies
            .iter()
            .filter_map(|it| self.refusal(&it.0))
            .for_each(|code| report.count(code));
        events.retain(|event| event.ended.is_some() || !event.action.is_read());
        for Event { action, .. } in events.iter().filter(|event| event.ended.is_some()) {
            report.count(form);
            let calls = action
                .calls
                .iter()
                .filter(|it| !matches!(it.reply.as_deref(), Some(REJECTED | NIL)));
            calls.for_each(|call| report.count(call.name()));
        }
        events
    }

    /// `None` for an `EXEC` that has not run its commands, which is always allowed after `WATCH`.
    fn transaction(&self, condition: Condition) -> Option<Event<Action>> {
        let (reply, ended) = self.outcome(self.expected - 1).unzip();
        let mut action = Action::plain(self.client, (self.began, 0), Vec::new());
        (action.condition, action.is_transaction) = (condition, true);
        match (reply, condition) {
            (Some(RedisReply::Nothing), _) if self.follows_watch => return None,
            (Some(reply), _) if self.refusal(reply).is_some() => return None,
            (Some(RedisReply::Bytes(_)), Condition::Exists { key, .. }) => {
                action.condition = Condition::Exists { key, exists: true };
            }
            _ => {
                let commands = self.request.commands();
                assert!(
                    reply.is_none_or(|it| it.list().len() == commands.len()),
                    "{commands:?} got {reply:?}"
                );
                let call = |(index, text): (usize, &String)| {
                    self.call(text, reply.map(|it| &it.list()[index]))
                };
                action.calls = commands.iter().enumerate().filter_map(call).collect();
            }
        }
        Some(Event { action, began: self.began, ended })
    }

    /// `None` for a command that was refused.
    fn call(&self, text: &str, reply: Option<&RedisReply>) -> Option<Call> {
        if reply.and_then(|it| self.refusal(it)).is_some() {
            return None;
        }
        // The model knows neither the number of subscribers, nor how Lua rounds large integers.
        let is_exact =
            |reply: &&RedisReply| reply.number().is_none_or(|it| it.unsigned_abs() < 1 << 53);
        let reply = reply.filter(|_| !text.starts_with("PUBLISH")).filter(is_exact);
        let reply = reply.map(|it| self.render(it));
        Some(Call { text: text.into(), reply, position: None })
    }

    /// A reply in the model's notation.
    fn render(&self, reply: &RedisReply) -> String {
        match reply {
            RedisReply::Number(number) => number.to_string(),
            RedisReply::Nothing => NIL.into(),
            RedisReply::Error(_) => REJECTED.into(),
            RedisReply::List(items) => list(items.iter().map(|item| self.render(item))),
            RedisReply::Bytes(bytes) if bytes.len() >= PADDING_BYTES => {
                String::from_utf8_lossy(&bytes[PADDING_BYTES - 1..]).into()
            }
            RedisReply::Bytes(_) => reply.text().replace(&self.prefix, "@"),
        }
    }
}

fn cluster_error(reply: &RedisReply) -> Option<&str> {
    let is_unexpected = |error: &&str| !REJECTIONS.iter().any(|it| error.starts_with(it));
    error_of(reply).filter(is_unexpected).or_else(|| reply.list().iter().find_map(cluster_error))
}
