//! A workload of queues, sets, hashes and sorted sets that repeatedly grow beyond the packed form
//! and shrink to empty.
//!
//! Each element is added once, so any lost, duplicated or reordered element is detected.

use std::collections::BTreeMap;

use rand::RngExt;
use ringlane_types::data::{DataItem, EncodedResp};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;
use ringlane_types::transaction::{TransactionOutcome, replies_in};

use super::{Asked, Owned, Workload};
use crate::checks::Counter;
use crate::node::Reply;

mod commands;

use commands::COUNTED;
pub use commands::{Command, Shape, numbers_in};

/// A collection grows to about this many elements, or long ones.
const LENGTH_MAX: usize = 100;
const LONG_LENGTH_MAX: usize = 50;
/// Total reply bytes beyond which a transaction is rolled back.
pub const TRANSACTION_BYTES_MAX: usize = 24 << 10;

/// One element.
#[derive(Debug)]
struct Element {
    asked: Instant,
    /// When adding it was acknowledged, and when taking it.
    added: Option<Instant>,
    taken: Option<Instant>,
    /// The number of executed, or possibly executed, commands that remove the element, and the time
    /// since which it is known to be gone.
    removals: u32,
    removed: Option<Instant>,
}

impl Element {
    fn is_gone_at(&self, time: Instant) -> bool {
        self.taken.into_iter().chain(self.removed).any(|at| at < time)
    }

    /// Whether the element was present at `time`, and no client is known to have taken it since.
    fn was_there_at(&self, time: Instant) -> bool {
        self.added.is_some_and(|at| at < time) && self.taken.is_none()
    }
}

/// Everything clients did to one collection.
#[derive(Debug, Default)]
pub struct Collection {
    elements: BTreeMap<u64, Element>,
    /// How many elements may have been taken by requests that await a reply or have an unknown
    /// outcome.
    may_be_taken: usize,
    is_shrinking: bool,
    /// The elements that the last read returned and that no request has tried to remove since.
    shown: Vec<u64>,
    counter: Counter,
}

impl Collection {
    fn take(&mut self, numbers: &[u64], (began, now): (Instant, Instant)) -> Result<(), String> {
        for number in numbers {
            let element = self.elements.get_mut(number).ok_or(format!("nobody added {number}"))?;
            if element.is_gone_at(began) || element.taken.replace(now).is_some() {
                return Err(format!("{number} is taken twice"));
            }
        }
        Ok(())
    }

    /// A removal of `numbers` has found `count` of them.
    fn remove(
        &mut self,
        (numbers, count): (&[u64], usize),
        (began, now): (Instant, Instant),
    ) -> Result<(), String> {
        let (mut least, mut most) = (0usize, 0);
        for number in numbers {
            let Some(element) = self.elements.get_mut(number) else { continue };
            least += usize::from(element.was_there_at(began) && element.removals == 1);
            most += usize::from(!element.is_gone_at(began));
            // One that finds nothing is a read, which may have seen a write in progress.
            if count > 0 && element.added.is_some_and(|at| at < began) {
                element.removed.get_or_insert(now);
            }
        }
        let possible = least.saturating_sub(self.may_be_taken)..=most;
        possible.contains(&count).then_some(()).ok_or(format!("{count} found, not {possible:?}"))
    }

    /// Whether a search that `began` then may find an element, or miss it.
    fn may_find(&self, number: u64, is_found: bool, began: Instant) -> Result<(), String> {
        let element = &self.elements[&number];
        let is_there = element.was_there_at(began) && element.removals == 0;
        match is_found {
            true if element.is_gone_at(began) => Err(format!("{number} is found after it went")),
            false if is_there && self.may_be_taken == 0 => Err(format!("{number} is not found")),
            _ => Ok(()),
        }
    }

    /// Whether a read at these times may show `numbers`, in this order.
    fn may_show(
        &self,
        (numbers, shape): (&[u64], Shape),
        (began, now): (Instant, Instant),
    ) -> Result<(), String> {
        if numbers.contains(&u64::MAX) || shape == Shape::Ranking && !numbers.is_sorted() {
            return Err(format!("the answer contradicts itself: {numbers:?}"));
        }
        let counted = numbers.iter().find_map(|number| number.checked_sub(COUNTED));
        self.counter.may_show(counted.unwrap_or(0), began, now)?;
        let (numbers, is_queue) = (numbers.iter().filter(|it| **it < COUNTED), shape.is_ordered());
        let mut shown = BTreeMap::new();
        let mut latest_asked = Instant::default();
        for number in numbers {
            let element = self.elements.get(number).ok_or(format!("nobody added {number}"))?;
            if shown.insert(number, element).is_some() {
                return Err(format!("{number} is there twice"));
            }
            if element.is_gone_at(began) {
                return Err(format!("{number} is there after it was taken"));
            }
            if is_queue && element.added.is_some_and(|at| at < latest_asked) {
                return Err(format!("{number} is behind one that was added later"));
            }
            latest_asked = latest_asked.max(element.asked);
        }
        let is_missing = |(number, element): &(&u64, &Element)| {
            element.was_there_at(began) && element.removals == 0 && !shown.contains_key(number)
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
        let counts = if self.has_long_elements { [1, 1, 1, 1, 2] } else { [1, 1, 1, 2, 5] };
        let count = counts[self.random.random_range(0..5)];
        let mut commands: Vec<_> = (0..count).map(|_| self.command(number, now)).collect();
        if count == 5 {
            // If the collection is long, these replies exceed the limit and the whole transaction
            // is rolled back.
            commands.extend(vec![Command::Show(commands[0].key().clone()); 4]);
        }
        let owned = match count {
            1 => commands[0].owned(),
            _ => self.transaction(commands.iter().map(Command::owned).collect()),
        };
        (Asked::Collections(commands), owned)
    }

    fn command(&mut self, number: u32, now: Instant) -> Command {
        let shape = self.shapes[self.random.random_range(0..self.shapes.len())];
        let key = shape.key(self.has_long_elements, number);
        let collection = self.collections.entry(key.clone()).or_default();
        let count = self.random.random_range(1..12);
        let is_shrinking = collection.is_shrinking;
        match self.random.random_range(0..10) {
            0..2 => Command::Show(key),
            // A hash that counts never ends.
            8 if shape == Shape::Hash && self.kinds & 2 != 0 => {
                collection.counter.ask(now);
                Command::Count(key)
            }
            8 if shape == Shape::Queue && !collection.shown.is_empty() => {
                let at = self.random.random_range(0..collection.shown.len());
                Command::Find(key, collection.shown[at])
            }
            9 if shape == Shape::Ranking && is_shrinking => self.removal(key, 5 * count),
            9 => self.removal(key, if shape == Shape::Queue { 1 } else { 2 }),
            pick if (pick == 2) != is_shrinking && shape == Shape::Hash => self.removal(key, count),
            pick if (pick == 2) != is_shrinking => {
                collection.may_be_taken += count;
                Command::Take(key, count)
            }
            _ => {
                let numbers: Vec<_> = (self.next_value..).take(count).collect();
                self.next_value += count as u64;
                let (asked, added, taken, removals, removed) = (now, None, None, 0, None);
                let element = |it: &u64| (*it, Element { asked, added, taken, removals, removed });
                collection.elements.extend(numbers.iter().map(element));
                Command::Add(key, numbers)
            }
        }
    }

    /// Removes up to `count` elements that a read has shown side by side, or reads if there are none.
    fn removal(&mut self, key: String, count: usize) -> Command {
        let Collection { shown, elements, .. } =
            self.collections.get_mut(&key).expect("it is used");
        let count = count.min(shown.len());
        let first = self.random.random_range(0..=shown.len() - count);
        let mut numbers = Vec::from_iter(shown.drain(first..first + count));
        numbers.sort_unstable();
        let Some((&first, &last)) = numbers.first().zip(numbers.last()) else {
            return Command::Show(key);
        };
        if Shape::of(&key) == Shape::Ranking {
            numbers = elements.range(first..=last).map(|it| *it.0).collect();
        }
        numbers.iter().for_each(|it| elements.get_mut(it).expect("it was shown").removals += 1);
        Command::Remove(key, numbers)
    }

    /// Checks the reply to these commands against everything that was acknowledged before.
    pub(super) fn check_commands(
        &mut self,
        commands: &[Command],
        reply: &Reply,
        times: (Instant, Instant),
    ) -> Result<(), String> {
        let Reply::Data(data) = reply else { return Err(format!("it was answered {reply:?}")) };
        if let [command] = commands {
            return self.check_command(command, Some(data), times);
        }
        let replies = match TransactionOutcome::of(&Response::Data(EncodedResp(data))) {
            Some(TransactionOutcome::Executed(replies)) => replies,
            _ => {
                self.undone += u64::from(data.starts_with(b"-"));
                return commands.iter().try_for_each(|it| self.check_command(it, None, times));
            }
        };
        self.transactions += 1;
        for (command, reply) in commands.iter().zip(replies_in(replies)) {
            let Ok(Response::Data(data)) = reply else { return Err(format!("{reply:?}")) };
            self.check_command(command, Some(data.0), times)?;
        }
        Ok(())
    }

    /// Checks one command in the same way. `data` is `None` if the command was not executed.
    fn check_command(
        &mut self,
        command: &Command,
        data: Option<&[u8]>,
        times @ (began, now): (Instant, Instant),
    ) -> Result<(), String> {
        let collection = self.collections.get_mut(command.key()).expect("asked");
        if let Some(error) = data.filter(|data| data.starts_with(b"-")) {
            return Err(String::from_utf8_lossy(error).into());
        }
        let integer = match data.and_then(|data| EncodedResp(data).next()) {
            Some(DataItem::Integer(number)) => Some(number as u64),
            _ => None,
        };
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
                collection.take(&numbers.unwrap_or_default(), times)?;
            }
            (Command::Remove(_, numbers), None) => {
                let named = collection.elements.iter_mut().filter(|it| numbers.contains(it.0));
                named.for_each(|(_, element)| element.removals -= 1);
            }
            (Command::Remove(_, numbers), Some(_)) => {
                collection.remove((numbers, integer.ok_or("no number")? as usize), times)?;
            }
            (Command::Find(_, number), Some(_)) => {
                collection.may_find(*number, integer.is_some(), began)?;
            }
            (Command::Count(_), Some(_)) => {
                let counted = integer.ok_or("no number")?;
                collection.counter.acknowledge(counted, now)?;
                collection.counter.may_show(counted, began, now)?;
            }
            (Command::Show(key), Some(mut numbers)) => {
                collection.may_show((&numbers, Shape::of(key)), times)?;
                numbers.retain(|number| *number < COUNTED);
                let most = if self.has_long_elements { LONG_LENGTH_MAX } else { LENGTH_MAX };
                if numbers.is_empty() || numbers.len() > most {
                    collection.is_shrinking = !numbers.is_empty();
                }
                collection.shown = numbers;
            }
            (Command::Find(..) | Command::Count(_) | Command::Show(_), None) => {}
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
        if !Shape::of(key).is_ordered() {
            copies.iter_mut().for_each(|copy| copy.sort_unstable());
        }
        if copies.iter().any(|copy| *copy != copies[0]) {
            return Err(format!("the replicas of {key} have one version, and hold {copies:?}"));
        }
        self.collections[key].may_show((&copies[0], Shape::of(key)), (now, now))
    }
}
