//! Runs commands on the subject and on the model, and compares their replies and keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringlane_protocol::resp::{RedisReply, RespCommand};
use ringlane_simulation::{Shape, Simulation};

use super::server::{Contents, Server, hash, is_open, unordered_hash};
use crate::commands::{Command, Vocabulary, Words, error_of, words};
use crate::explore::Report;

/// Its arguments are commands, each after the number of its words.
const SCRIPT: &str = "
    local replies, at = {}, 1
    while at <= #ARGV do
        replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + ARGV[at]))
        at = at + ARGV[at] + 1
    end
    return replies";

/// Commands with one of these in their name reply with times, sizes or random choices.
const UNPREDICTABLE: [&str; 9] =
    ["TTL", "EXPIRETIME", "RAND", "SCAN", "DUMP", "OBJECT", "MEMORY", "XINFO", "XPENDING"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Plain,
    Multi,
    Script,
}

pub struct Comparison {
    /// The nodes with tiny budgets.
    pub subject: Server,
    model: Server,
    /// The keys that the model has.
    expected: BTreeMap<String, Contents>,
    /// Keys on which the subject and the model may differ until they are filled again.
    unknown: BTreeSet<String>,
    /// What each key held when it was last found to be evicted.
    evicted: BTreeMap<String, Contents>,
}

pub fn is_flush(row: RespCommand) -> bool {
    matches!(row, RespCommand::FlushAll | RespCommand::FlushDb | RespCommand::SwapDb)
}

impl Comparison {
    pub fn new(subject: Simulation) -> Self {
        let model = Simulation::form(1, Shape::new(1, 1).with_memory(256 << 20), None).unwrap();
        let [mut subject, mut model] = [subject, model].map(Server::new);
        for server in [&mut subject, &mut model] {
            server.call(&Vocabulary::definitions()).expect("an idle node replies");
        }
        let (expected, unknown, evicted) = Default::default();
        Self { subject, model, expected, unknown, evicted }
    }

    /// Replaces a key by what `commands` build, or removes it if the subject refuses any of them.
    pub fn fill(&mut self, key: &str, commands: &[Words]) {
        self.remove(key);
        let is_stored = |replies: Vec<RedisReply>| replies.iter().all(|it| error_of(it).is_none());
        let batch = if commands.len() > 50 { 10 } else { 1 };
        if self.unknown.contains(key) || commands.is_empty() {
            return;
        } else if !commands.chunks(batch).all(|it| self.subject.call(it).is_some_and(is_stored)) {
            return self.remove(key);
        }
        self.model.call(commands).expect("the model replies");
        let length = self.expect(key).map_or(0, |contents| contents.length);
        // The key may have been evicted between two batches, and begun again.
        if self.subject.may_evict(false)
            && self.subject.read(key).is_ok_and(|found| found.is_some_and(|it| it.length < length))
        {
            self.remove(key);
        }
    }

    pub fn run(&mut self, form: Form, commands: &[Command], report: &mut Report) {
        let keys = BTreeSet::from_iter(commands.iter().flat_map(|it| it.keys.iter().cloned()));
        let keys = Vec::from_iter(keys);
        report.subject = "unused".into();
        self.audit(&keys, report);
        if keys.iter().any(|key| self.unknown.contains(key)) {
            return;
        }
        report.subject = commands.last().expect("there is one").name().into();
        // Relative TTLs then compare alike on both clocks.
        for server in [&mut self.subject, &mut self.model] {
            server.simulation.pass(Duration::from_millis(1));
        }
        let repayments = self.subject.repayments();
        let outcome = execute(&mut self.subject, form, commands, &keys);
        let has_repaid = self.subject.repayments() > repayments;
        let expected = Vec::from_iter(keys.iter().map(|key| self.expected.contains_key(key)));
        // The last writes may have caused an eviction since the keys were compared.
        let Some(Outcome { replies, exists, .. }) = outcome.filter(|it| it.existed == expected)
        else {
            report.count("unknown outcome");
            return keys.iter().for_each(|key| self.remove(key));
        };
        // The pool's debt can also take a key between the first probe and the command.
        if has_repaid && expected.iter().zip(&exists).any(|(before, after)| *before && !after) {
            report.count("unknown outcome");
            return keys.iter().for_each(|key| self.remove(key));
        }
        let errors = Vec::from_iter(replies.iter().filter_map(error_of));
        if errors.iter().any(|error| error.starts_with("OOM")) {
            report.count(if form == Form::Plain {
                "refusal at a limit"
            } else {
                "refused transaction"
            });
        }
        if errors.iter().any(|error| error.contains("undo log")) {
            report.count("full undo log");
        }
        let outcomes = commands.iter().zip(&replies).filter(|it| error_of(it.1).is_none());
        // Two commands must have one time on the model too, or their relative TTLs compare differently.
        let is_random =
            |it: &Command| matches!(it.row, RespCommand::SPop | RespCommand::XReadGroup);
        let are_together = commands.len() > 1
            && replies.len() == commands.len()
            && errors.is_empty()
            && commands.iter().all(|it| !is_random(it) && !it.keys.is_empty());
        let together = are_together.then(|| self.model_replies(form, commands));
        for (number, (command, reply)) in outcomes.enumerate() {
            report.count("success");
            report.subject = command.name().into();
            match &together {
                Some(expected) => self.judge(form, command, [reply, &expected[number]], report),
                None => self.compare_reply(form, command, reply, report),
            }
        }
        let failures = report.failures.len();
        for (key, exists) in keys.iter().zip(exists) {
            let user = commands.iter().rfind(|it| it.keys.contains(key)).expect("it is a key");
            report.subject = user.name().into();
            let effect =
                Effect { is_refused: !errors.is_empty(), may_have_outlived: exists || has_repaid };
            self.compare_after(key, effect, report);
        }
        for failure in &mut report.failures[failures..] {
            failure.detail +=
                &format!("\n{form:?} {commands:?} got {:.300}", format!("{replies:?}"));
        }
        self.clean_up_after(commands);
    }

    /// Forgets the keys that `commands` have flushed, and those of other databases.
    fn clean_up_after(&mut self, commands: &[Command]) {
        if is_flush(commands[0].row) {
            for key in Vec::from_iter(self.expected.keys().cloned()) {
                self.remove(&key);
            }
        }
        if commands.iter().any(|it| is_flush(it.row) || it.row == RespCommand::Move) {
            // Only database 0 is compared, so no later command may depend on another.
            for server in [&mut self.subject, &mut self.model] {
                server.call(&[words("SELECT 1"), words("FLUSHDB")]);
            }
        }
    }

    /// Applies a successful command to the model.
    fn compare_reply(
        &mut self,
        form: Form,
        command: &Command,
        reply: &RedisReply,
        report: &mut Report,
    ) {
        if command.row == RespCommand::SPop {
            let members = reply.list().iter().chain([reply]).map(|it| it.bytes().to_vec());
            let remove = [b"SREM".into(), command.words[1].clone()].into_iter().chain(members);
            self.model.call(&[remove.collect()]);
        } else if self.is_short_delivery(command, reply) {
            report.count("short delivery");
        } else if !command.keys.is_empty() {
            let expected = self.model_replies(form, std::slice::from_ref(command));
            self.judge(form, command, [reply, &expected[0]], report);
        }
    }

    fn model_replies(&mut self, form: Form, commands: &[Command]) -> Vec<RedisReply> {
        execute(&mut self.model, form, commands, &[]).expect("the model replies").replies
    }

    /// Compares the subject's reply with the model's.
    fn judge(&self, form: Form, command: &Command, replies: [&RedisReply; 2], report: &mut Report) {
        let hash = |it: &RedisReply| match it {
            RedisReply::List(items) => unordered_hash(items.chunks(1)),
            other => unordered_hash([std::slice::from_ref(other)].into_iter()),
        };
        if hash(replies[0]) != hash(replies[1])
            && !UNPREDICTABLE.iter().any(|it| command.name().contains(it))
        {
            let [reply, expected] = replies.map(|it| format!("{it:?}"));
            let detail = format!("{form:?} {command:?} got {reply:.200}, not {expected:.200}");
            report.fail(&self.under_policy("a reply differs from the model"), detail);
        }
    }

    /// XREADGROUP may leave entries for the next call, if its reply grows too long or memory runs out.
    /// Returns whether `reply` is such a beginning of the full one. The model has then delivered the
    /// same entries, and is unchanged otherwise.
    fn is_short_delivery(&mut self, command: &Command, reply: &RedisReply) -> bool {
        let Some(last) = reply.list().last().filter(|_| command.row == RespCommand::XReadGroup)
        else {
            return false;
        };
        let (options, streams) =
            command.words.split_at(command.words.len() - 2 * command.keys.len());
        let (keys, ids) = streams.split_at(command.keys.len());
        let count = words(&format!("COUNT {} STREAMS", last.list()[1].list().len().max(1)));
        let cut_at = |at: usize| {
            let whole = (at > 0).then(|| [options, &keys[..at], &ids[..at]].concat());
            let cut = [&options[..options.len() - 1], &count, &keys[at..=at], &ids[at..=at]];
            Vec::from_iter(whole.into_iter().chain([cut.concat()]))
        };
        // The command may name a key several times.
        let mut places = (0..keys.len()).filter(|at| keys[*at] == last.list()[0].bytes());
        let for_keys = |pattern: &str| {
            Vec::from_iter(command.keys.iter().map(|key| words(&pattern.replace("KEY", key))))
        };
        let delivered = Vec::from_iter(reply.list().iter().map(|it| hash(it.list())));
        let mut deliver = |commands: &[Words]| {
            let replies = self.model.call(commands).expect("the model replies");
            Vec::from_iter(replies.iter().flat_map(RedisReply::list).map(|it| hash(it.list())))
        };
        deliver(&for_keys("COPY KEY saved:KEY REPLACE"));
        let is_short = deliver(std::slice::from_ref(&command.words)) != delivered
            && places.any(|at| {
                deliver(&for_keys("COPY saved:KEY KEY REPLACE"));
                deliver(&cut_at(at)) == delivered
            });
        if !is_short {
            deliver(&for_keys("COPY saved:KEY KEY REPLACE"));
        }
        deliver(&for_keys("DEL saved:KEY"));
        is_short
    }

    /// Notes the contents that the model has under a key.
    fn expect(&mut self, key: &str) -> Option<Contents> {
        let expected = self.model.read(key).expect("the model has no limits");
        self.expected.remove(key);
        self.expected.extend(expected.clone().map(|contents| (key.to_owned(), contents)));
        expected
    }

    /// Compares a key that a command has just used.
    fn compare_after(&mut self, key: &str, effect: Effect, report: &mut Report) {
        let expected = self.expect(key);
        let kind = match self.subject.read(key) {
            Ok(found) if found == expected => return,
            Err(_) => return self.remove(key),
            // This is an eviction like any other.
            Ok(None) if effect.may_have_outlived => return self.audit(&[key.into()], report),
            Ok(Some(found)) if expected.is_none() && self.evicted.get(key) == Some(&found) => {
                "an evicted key returns"
            }
            _ if effect.is_refused => "a refused command changes a key",
            Ok(None) => "a command evicts a key that it uses",
            Ok(Some(_)) => "a result differs from the model",
        };
        report.fail(&self.under_policy(kind), format!("{key} should be {expected:?}"));
        self.remove(key);
    }

    /// Distinguishes the policies that protect keys, so that a known failure of the others hides none.
    fn under_policy(&self, kind: &str) -> String {
        if self.subject.may_evict(false) { format!("{kind}, with eviction") } else { kind.into() }
    }

    /// Compares keys that no command has used since they were last compared.
    pub fn audit(&mut self, keys: &[String], report: &mut Report) {
        for key in keys {
            let found = if self.unknown.contains(key) {
                Err(String::new())
            } else {
                self.subject.read(key)
            };
            let expected = self.expected.get(key);
            let changes = self.under_policy("a key changes without a command");
            let kind = match (&found, expected) {
                (Ok(found), _) if found.as_ref() == expected => continue,
                (Err(_), _) => None,
                (Ok(None), Some(it)) if self.subject.may_evict(it.ttl.is_some()) => {
                    report.count("eviction");
                    self.evicted.insert(key.clone(), it.clone());
                    None
                }
                (Ok(None), _) => Some("a key is lost although the policy keeps it"),
                (Ok(Some(_)), None) => Some("a deleted key returns"),
                (Ok(Some(_)), Some(_)) => Some(&*changes),
            };
            if let Some(kind) = kind {
                report.fail(kind, format!("{key} is {found:?}, not {expected:?}"));
            }
            self.remove(key);
        }
    }

    /// Deletes a key on both sides, so that they agree again.
    fn remove(&mut self, key: &str) {
        let delete = [words(&format!("DEL {key}"))];
        self.model.call(&delete).expect("the model replies");
        self.expected.remove(key);
        match self.subject.call(&delete).and_then(|replies| replies[0].number()) {
            Some(_) => self.unknown.remove(key),
            None => self.unknown.insert(key.into()),
        };
    }
}

/// What a command has done to one of its keys.
#[derive(Clone, Copy)]
struct Effect {
    is_refused: bool,
    /// Whether the key existed just after the command, or the node has been above its memory limit
    /// meanwhile. Like Redis, it then evicts before the next command.
    may_have_outlived: bool,
}

struct Outcome {
    /// One for each command, or one error for a whole transaction.
    replies: Vec<RedisReply>,
    /// For each key, whether it existed just before the commands, and just after them.
    existed: Vec<bool>,
    exists: Vec<bool>,
}

/// `None` if it is open whether the commands take effect.
fn execute(
    server: &mut Server,
    form: Form,
    commands: &[Command],
    keys: &[String],
) -> Option<Outcome> {
    let all = commands.iter().map(|command| command.words.clone());
    let pipeline: Vec<Words> = match form {
        Form::Plain => all.collect(),
        Form::Multi => [words("MULTI")].into_iter().chain(all).chain([words("EXEC")]).collect(),
        Form::Script => {
            let keys =
                Vec::from_iter(commands.iter().flat_map(|it| &it.keys).map(|it| it.clone().into()));
            let counted =
                all.flat_map(|words| [vec![words.len().to_string().into()], words].concat());
            let head: Words = vec!["EVAL".into(), SCRIPT.into(), keys.len().to_string().into()];
            vec![head.into_iter().chain(keys).chain(counted).collect()]
        }
    };
    let probes = Vec::from_iter(keys.iter().map(|key| words(&format!("EXISTS {key}"))));
    let mut all = server.call(&[&probes[..], &pipeline, &probes].concat())?;
    let counts = |replies: &[RedisReply]| -> Option<Vec<bool>> {
        replies.iter().map(|reply| Some(reply.number()? > 0)).collect()
    };
    let exists = counts(&all.split_off(all.len() - keys.len()))?;
    let existed = counts(&all[..keys.len()])?;
    let replies = match all.pop().filter(|reply| !is_open(reply))? {
        RedisReply::List(replies) if form != Form::Plain => replies,
        reply => vec![reply],
    };
    Some(Outcome { replies, existed, exists })
}
