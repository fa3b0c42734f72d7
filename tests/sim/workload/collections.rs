//! Queues and sets that grow beyond the packed form and shrink to nothing, again and again. Each element is added
//! once, so whatever is lost, doubled or out of order shows.

use std::collections::BTreeMap;

use rand::RngExt;
use ringlane_types::call::{Arguments, Function};
use ringlane_types::data::{Data, DataItem};
use ringlane_types::hash::HashSecret;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use ringlane_types::transaction::{Role, TransactionOutcome, TransactionStep, answers_in};

use super::{Asked, Kind, Owned, Workload};
use crate::node::Answer;

/// Twenty of them are more than a packed collection holds.
const ELEMENT_BYTES: usize = 100;
/// A collection grows to about this many.
const LENGTH_MAX: usize = 100;
/// Bytes of a transaction's answers beyond which it is undone.
pub const TRANSACTION_BYTES_MAX: usize = 24 << 10;

/// One element.
#[derive(Debug)]
struct Element {
    asked: Instant,
    /// When adding it was acknowledged, and when taking it.
    added: Option<Instant>,
    taken: Option<Instant>,
}

/// Everything clients did to one collection.
#[derive(Debug, Default)]
pub struct Collection {
    elements: BTreeMap<u64, Element>,
    /// How many elements requests may have taken that are not answered, or whose outcome is unknown.
    may_be_taken: usize,
    is_shrinking: bool,
}

/// What is asked of one.
#[derive(Clone, Debug)]
pub enum Command {
    Add(String, Vec<u64>),
    Take(String, usize),
    Show(String),
}

fn is_queue(key: &str) -> bool {
    key.contains("queue")
}

impl Command {
    pub fn owned(&self) -> Owned {
        let (key, functions, arguments) = match self {
            Self::Add(key, numbers) => {
                let elements = numbers.iter().map(|it| format!("{it:0ELEMENT_BYTES$}"));
                (key, [Function::SAdd, Function::RPush], elements.collect())
            }
            Self::Take(key, count) => {
                (key, [Function::SPop, Function::LPop], vec![count.to_string()])
            }
            Self::Show(key) => {
                let all = ["0", "-1"].into_iter().filter(|_| is_queue(key)).map(String::from);
                (key, [Function::SMembers, Function::LRange], all.collect())
            }
        };
        let mut value = Vec::new();
        arguments.iter().for_each(|it| Arguments::push(&mut value, it.as_bytes()));
        Owned { key: key.clone(), value, kind: Kind::Call(functions[usize::from(is_queue(key))]) }
    }

    fn key(&self) -> &String {
        let (Self::Add(key, _) | Self::Take(key, _) | Self::Show(key)) = self;
        key
    }
}

/// The elements in an answer.
pub fn numbers_in(data: &[u8]) -> Vec<u64> {
    let number = |item| match item {
        DataItem::Bytes(bytes) => str::from_utf8(bytes).ok()?.parse().ok().or(Some(u64::MAX)),
        _ => None,
    };
    Data(data).filter_map(number).collect()
}

impl Collection {
    fn take(&mut self, numbers: &[u64], now: Instant) -> Result<(), String> {
        for number in numbers {
            let element = self.elements.get_mut(number).ok_or(format!("nobody added {number}"))?;
            if element.taken.replace(now).is_some() {
                return Err(format!("{number} is taken twice"));
            }
        }
        Ok(())
    }

    /// Whether a read that `began` then may show `numbers`; in their order if it `is_queue`.
    fn may_show(&self, numbers: &[u64], is_queue: bool, began: Instant) -> Result<(), String> {
        let mut shown = BTreeMap::new();
        let mut latest_asked = Instant::default();
        for number in numbers {
            let element = self.elements.get(number).ok_or(format!("nobody added {number}"))?;
            if shown.insert(number, element).is_some() {
                return Err(format!("{number} is there twice"));
            }
            if element.taken.is_some_and(|at| at < began) {
                return Err(format!("{number} is there after it was taken"));
            }
            if is_queue && element.added.is_some_and(|at| at < latest_asked) {
                return Err(format!("{number} is behind one that was added later"));
            }
            latest_asked = latest_asked.max(element.asked);
        }
        let is_missing = |(number, element): &(&u64, &Element)| {
            element.added.is_some_and(|at| at < began)
                && element.taken.is_none()
                && !shown.contains_key(number)
        };
        let missing: Vec<_> = self.elements.iter().filter(is_missing).collect();
        // A queue loses its oldest first.
        let first_added = shown.values().filter_map(|it| it.added).min().filter(|_| is_queue);
        let is_gap = |element: &Element| first_added.is_some_and(|at| at < element.asked);
        if missing.len() > self.may_be_taken || missing.iter().any(|(_, it)| is_gap(it)) {
            return Err(format!(
                "lost: some of {:?}",
                Vec::from_iter(missing.iter().map(|it| it.0))
            ));
        }
        Ok(())
    }
}

impl Workload {
    /// What a client asks for next in a run with collections: one command, or a transaction of several.
    pub(super) fn ask_of_collections(&mut self, now: Instant) -> (Asked, Owned) {
        let number = self.random.random_range(0..self.keys.min(2));
        let count = [1, 1, 1, 2, 5][self.random.random_range(0..5)];
        let mut commands: Vec<_> = (0..count).map(|_| self.command(number, now)).collect();
        if count == 5 {
            // Their answers are too long if the collection is, and all is undone.
            commands.extend(vec![Command::Show(commands[0].key().clone()); 4]);
        }
        let mut owned = commands[0].owned();
        if count > 1 {
            (owned.value, owned.kind) = (Vec::new(), Kind::Call(Function::Transaction));
            for step in commands.iter().map(Command::owned) {
                let key = step.place(self.databases);
                let request = step.request(&key, &HashSecret::of_seed(0));
                TransactionStep { role: Role::Command, request }.write(&mut owned.value);
            }
        }
        (Asked::Collections(commands), owned)
    }

    fn command(&mut self, number: u32, now: Instant) -> Command {
        let key = format!("{{c}}{}-{number}", ["queue", "set"][self.random.random_range(0..2)]);
        let collection = self.collections.entry(key.clone()).or_default();
        let count = self.random.random_range(1..12);
        match self.random.random_range(0..8) {
            0..2 => Command::Show(key),
            pick if (pick == 2) != collection.is_shrinking => {
                collection.may_be_taken += count;
                Command::Take(key, count)
            }
            _ => {
                let numbers: Vec<_> = (self.next_value..).take(count).collect();
                self.next_value += count as u64;
                let element = |it: &u64| (*it, Element { asked: now, added: None, taken: None });
                collection.elements.extend(numbers.iter().map(element));
                Command::Add(key, numbers)
            }
        }
    }

    /// Whether the answer to these commands agrees with everything acknowledged before.
    pub(super) fn check_commands(
        &mut self,
        commands: &[Command],
        answer: &Answer,
        times: (Instant, Instant),
    ) -> Result<(), String> {
        let Answer::Data(data) = answer else { return Err(format!("it was answered {answer:?}")) };
        if let [command] = commands {
            return self.check_command(command, Some(data), times);
        }
        let answers = match TransactionOutcome::of(&Response::Data(Data(data))) {
            Some(TransactionOutcome::Performed(answers)) => answers,
            _ => {
                self.undone += u64::from(data.starts_with(b"-"));
                return commands.iter().try_for_each(|it| self.check_command(it, None, times));
            }
        };
        self.transactions += 1;
        for (command, answer) in commands.iter().zip(answers_in(answers)) {
            let Ok(Response::Data(data)) = answer else { return Err(format!("{answer:?}")) };
            self.check_command(command, Some(data.0), times)?;
        }
        Ok(())
    }

    /// The same for one of them, without an answer if it was not performed.
    fn check_command(
        &mut self,
        command: &Command,
        data: Option<&[u8]>,
        (began, now): (Instant, Instant),
    ) -> Result<(), String> {
        let collection = self.collections.get_mut(command.key()).expect("asked");
        if let Some(error) = data.filter(|data| data.starts_with(b"-")) {
            return Err(String::from_utf8_lossy(error).into());
        }
        match (command, data.map(numbers_in)) {
            (Command::Add(_, numbers), None) => {
                collection.elements.retain(|number, _| !numbers.contains(number));
            }
            (Command::Add(_, numbers), Some(_)) => {
                for number in numbers {
                    collection.elements.get_mut(number).expect("asked").added = Some(now);
                }
            }
            (Command::Take(_, count), numbers) => {
                collection.may_be_taken -= count;
                collection.take(&numbers.unwrap_or_default(), now)?;
            }
            (Command::Show(key), Some(numbers)) => {
                if numbers.is_empty() || numbers.len() > LENGTH_MAX {
                    collection.is_shrinking = !numbers.is_empty();
                }
                collection.may_show(&numbers, is_queue(key), began)?;
            }
            (Command::Show(_), None) => {}
        }
        Ok(())
    }

    /// Whether the copies of a collection, each as its elements, are the same and hold what they must.
    pub fn check_copies(
        &self,
        key: &str,
        copies: &mut [Vec<u64>],
        now: Instant,
    ) -> Result<(), String> {
        if !is_queue(key) {
            copies.iter_mut().for_each(|copy| copy.sort_unstable());
        }
        if copies.iter().any(|copy| *copy != copies[0]) {
            return Err(format!("the replicas of {key} have one version, and hold {copies:?}"));
        }
        self.collections[key].may_show(&copies[0], is_queue(key), now)
    }
}
