//! Converts streams between RDB and the elements that Ringlane stores.
//!
//! RDB has nodes of entries, then counters, then consumer groups. A node is a listpack:
//!
//! ```text
//! live entries | deleted entries | number of names | names... | 0
//! for each entry: flags | id, as two differences from the node's | values, or count and pairs | size
//! ```
//!
//! Ringlane has a floor with the counters, then the sorted rows of the groups, then the entries;
//! `crates/collections/src/streams.rs` and its modules define them. Each is an id and strings.

use std::collections::BTreeMap;

use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, integer};

use crate::fault::{Outcome, RdbFault, require};
use crate::input::Input;
use crate::packed::{Container, Entries, Listpack};
use crate::value::Value;

/// The flags of an entry.
const DELETED: i64 = 1;
const SAME_NAMES: i64 = 2;

/// The kinds of rows, in their order.
const CONSUMER: u8 = 0;
const GROUP: u8 = 1;
const OWNED: u8 = 2;
const PENDING: u8 = 3;

/// The longest name of a group or consumer that Ringlane stores.
const NAME_BYTES_MAX: usize = 4096;
/// The limits of a node that is written, which are Redis' defaults.
const NODE_ENTRIES: usize = 100;
const NODE_BYTES: usize = 4096;

/// Milliseconds in the upper half, and a sequence number in the lower.
type Id = u128;

fn id(millis: u64, sequence: u64) -> Id {
    Id::from(millis) << 64 | Id::from(sequence)
}

pub(crate) fn halves(id: Id) -> [u64; 2] {
    [(id >> 64) as u64, id as u64]
}

fn read_id(input: &mut Input<'_>) -> Outcome<Id> {
    Ok(id(input.length()?, input.length()?))
}

/// A consumer group.
#[derive(Debug, Default)]
pub(crate) struct ConsumerGroup {
    pub(crate) last: Id,
    /// The number of entries that the group has read, or -1.
    pub(crate) read: i64,
    /// The times of each consumer's last attempt and last delivery.
    pub(crate) consumers: BTreeMap<Vec<u8>, [i64; 2]>,
    pub(crate) pending: BTreeMap<Id, Pending>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) delivered: i64,
    pub(crate) deliveries: i64,
}

/// A group, and the pending entries of each of its consumers.
type OwnedGroup = (ConsumerGroup, BTreeMap<Vec<u8>, Vec<Id>>);

/// What is known of the entries that have been read.
#[derive(Debug, Default)]
pub(crate) struct StreamReader {
    last: Id,
    count: u64,
}

impl StreamReader {
    /// Appends the entries of the next node to `out`.
    pub(crate) fn node(&mut self, input: &mut Input<'_>, out: &mut Value) -> Outcome {
        let base = input.string()?.try_into().map_err(|_| RdbFault::Malformed)?;
        let ([millis, sequence], bytes) = (halves(Id::from_be_bytes(base)), input.string()?);
        let mut entries = Entries::new(Container::Listpack, &bytes)?;
        let (_, _, name_count) = (entries.number()?, entries.number()?, entries.number()?);
        let (shared, mut element) = (entries.clone(), Vec::new());
        (0..name_count).try_for_each(|_| entries.entry().map(drop))?;
        require(entries.number()? == 0)?;
        while !entries.is_empty() {
            let flags = entries.number()?;
            let millis = millis.wrapping_add_signed(entries.number()?);
            let id = id(millis, sequence.wrapping_add_signed(entries.number()?));
            let mut names = (flags & SAME_NAMES != 0).then(|| shared.clone());
            let pairs = if names.is_some() { name_count } else { entries.number()? };
            let is_live = flags & DELETED == 0;
            element.clear();
            element.extend_from_slice(&id.to_be_bytes());
            for _ in 0..pairs {
                let pair = [names.as_mut().unwrap_or(&mut entries).entry()?, entries.entry()?];
                for entry in pair.into_iter().filter(|_| is_live) {
                    entry.with_text(|text| Arguments::push(&mut element, text));
                }
                if out.content.len() + element.len() > input.bytes_max {
                    return Err(RdbFault::TooLong);
                }
            }
            entries.number()?;
            if is_live {
                require(id > self.last)?;
                (self.last, self.count) = (id, self.count + 1);
                out.push(&element);
            }
        }
        Ok(())
    }

    /// Reads what follows the nodes, and puts the floor and the rows before the entries in `out`.
    pub(crate) fn finish(&self, revision: u8, input: &mut Input<'_>, out: &mut Value) -> Outcome {
        let (_, last) = (input.length()?, read_id(input)?);
        let (mut max_deleted, mut added) = (0, self.count);
        if revision >= 2 {
            (_, max_deleted, added) = (read_id(input)?, read_id(input)?, input.length()?);
        }
        require(last >= self.last)?;
        let (mut groups, mut left) = (BTreeMap::new(), input.bytes_max);
        for _ in 0..input.length()? {
            let name = read_name(input, &mut left)?;
            require(groups.insert(name, read_group(revision, input, &mut left)?).is_none())?;
        }
        if revision >= 4 {
            skip_producers(input)?;
        }
        let mut names = groups.iter().flat_map(|(name, it)| it.0.consumers.keys().chain([name]));
        if names.any(|name| name.len() > NAME_BYTES_MAX) {
            let why = format!("a group or consumer has a name above {NAME_BYTES_MAX} bytes");
            return Err(RdbFault::Unsupported(why));
        }
        let bytes_max = input.bytes_max.saturating_sub(out.content.len());
        let mut head = Rows { value: Value::new(ValueType::Stream), bytes_max };
        let removed = added.saturating_sub(self.count).to_be_bytes();
        head.element(last, &[&[&removed[..], &max_deleted.to_be_bytes()].concat()])?;
        groups.iter().try_for_each(|(name, group)| head.group(name, group))?;
        out.content.splice(..0, head.value.content);
        Ok(())
    }
}

/// A stream without groups. Each entry is the two numbers of its id, with its fields and values.
pub fn stream_of(entries: &BTreeMap<[u64; 2], Vec<&[u8]>>) -> Value {
    let mut rows = Rows { value: Value::new(ValueType::Stream), bytes_max: usize::MAX };
    let mut push = |[millis, sequence]: [u64; 2], strings: &[&[u8]]| {
        rows.element(id(millis, sequence), strings).expect("there is no limit");
    };
    // The floor: no entry was removed.
    let counters = [0; size_of::<u64>() + size_of::<Id>()];
    push(entries.last_key_value().map_or([0, 0], |(id, _)| *id), &[&counters]);
    entries.iter().for_each(|(id, strings)| push(*id, strings));
    rows.value
}

/// Takes the memory of one item of a group from what is `left`. Its row will need more.
fn charge(left: &mut usize, bytes: usize) -> Outcome {
    *left = left.checked_sub(32 + bytes).ok_or(RdbFault::TooLong)?;
    Ok(())
}

fn read_name(input: &mut Input<'_>, left: &mut usize) -> Outcome<Vec<u8>> {
    input.string().and_then(|name| charge(left, name.len()).map(|()| name))
}

fn read_group(revision: u8, input: &mut Input<'_>, left: &mut usize) -> Outcome<OwnedGroup> {
    let last = read_id(input)?;
    let read = if revision >= 2 { input.length()?.cast_signed().max(-1) } else { -1 };
    let (mut group, mut owned) =
        (ConsumerGroup { last, read, ..ConsumerGroup::default() }, BTreeMap::new());
    for _ in 0..input.length()? {
        charge(left, 0)?;
        let (id, delivered) = (Id::from_be_bytes(input.array()?), input.time()?);
        let deliveries = input.length()?.try_into().unwrap_or(i64::MAX);
        require(group.pending.insert(id, Pending { delivered, deliveries }).is_none())?;
    }
    for _ in 0..input.length()? {
        let (name, seen) = (read_name(input, left)?, input.time()?);
        let active = if revision >= 3 { input.time()? } else { seen };
        require(group.consumers.insert(name.clone(), [seen, active]).is_none())?;
        let next = |input: &mut Input<'_>| input.array().map(Id::from_be_bytes);
        let ids = (0..input.length()?).map(|_| charge(left, 0).and_then(|()| next(input)));
        let mut ids = ids.collect::<Outcome<Vec<_>>>()?;
        ids.sort_unstable();
        owned.insert(name, ids);
    }
    if revision >= 5 {
        // Entries that XNACK has released. They are pending too, and no consumer lists them.
        (0..input.length()?).try_for_each(|_| input.array::<16>().map(drop))?;
    }
    Ok((group, owned))
}

/// Passes over the ids by which XADD's option IDMP detects a repeated entry.
fn skip_producers(input: &mut Input<'_>) -> Outcome {
    input.skip_lengths(2)?;
    for _ in 0..input.length()? {
        input.string()?;
        (0..input.length()?)
            .try_for_each(|_| input.string().and_then(|_| input.skip_lengths(2)))?;
    }
    input.skip_lengths(2)
}

/// The elements before a stream's entries.
struct Rows {
    value: Value,
    bytes_max: usize,
}

impl Rows {
    fn element(&mut self, id: Id, strings: &[&[u8]]) -> Outcome {
        let mut element = id.to_be_bytes().to_vec();
        strings.iter().for_each(|string| Arguments::push(&mut element, string));
        self.value.push(&element);
        if self.value.content.len() > self.bytes_max { Err(RdbFault::TooLong) } else { Ok(()) }
    }

    fn group(&mut self, name: &[u8], (group, owned): &OwnedGroup) -> Outcome {
        let mut row = |kind: u8, consumer: &[u8], id: Id, values: &[&[u8]]| {
            self.element(0, &[&[name, &[kind], consumer, &id.to_be_bytes()], values].concat())
        };
        let text = |number: i64| number.to_string().into_bytes();
        for (consumer, [seen, active]) in &group.consumers {
            row(CONSUMER, consumer, 0, &[&text(*seen), &text(*active)])?;
        }
        row(GROUP, b"", 0, &[&group.last.to_be_bytes(), &text(group.read)])?;
        let mut owners = BTreeMap::new();
        for (consumer, ids) in owned {
            for id in ids {
                require(group.pending.contains_key(id) && owners.insert(id, consumer).is_none())?;
                row(OWNED, consumer, *id, &[])?;
            }
        }
        for (id, Pending { delivered, deliveries }) in &group.pending {
            let owner = owners.get(id).map_or(&[][..], |name| name);
            row(PENDING, b"", *id, &[owner, &text(*delivered), &text(*deliveries)])?;
        }
        Ok(())
    }
}

/// A stream, taken apart to be written.
#[derive(Debug, Default)]
pub(crate) struct Stream<'b> {
    pub(crate) entries: Vec<(Id, Arguments<'b>)>,
    pub(crate) last: Id,
    pub(crate) max_deleted: Id,
    pub(crate) removed: u64,
    pub(crate) groups: BTreeMap<&'b [u8], OwnedGroup>,
}

impl<'b> Stream<'b> {
    /// `None` if the elements are not those of a stream, which RESTORE does not rule out.
    pub(crate) fn of(value: &'b Value) -> Option<Self> {
        let split = |element: &'b [u8]| {
            element.split_first_chunk().map(|(id, rest)| (Id::from_be_bytes(*id), Arguments(rest)))
        };
        let mut elements = value.strings().map(split);
        let (last, mut floor) = elements.next()??;
        let mut stream = Self { last, ..Self::default() };
        if let Some((removed, deleted)) = floor.next().and_then(<[u8]>::split_first_chunk) {
            stream.removed = u64::from_be_bytes(*removed);
            stream.max_deleted = Id::from_be_bytes(deleted.try_into().ok()?);
        }
        for element in elements {
            match element? {
                (0, strings) => stream.add_row(strings)?,
                (id, _) if stream.entries.last().is_some_and(|(top, _)| *top >= id) => return None,
                (id, strings) => {
                    stream.last = stream.last.max(id);
                    stream.entries.push((id, strings));
                }
            }
        }
        Some(stream)
    }

    fn add_row(&mut self, mut strings: Arguments<'b>) -> Option<()> {
        let to_id = |bytes: &[u8]| bytes.try_into().ok().map(Id::from_be_bytes);
        let (group, owned) = self.groups.entry(strings.next()?).or_default();
        let (kind, name, id) = (strings.next()?, strings.next()?, to_id(strings.next()?)?);
        let (first, mut numbers) = (strings.next(), strings.map(integer));
        match *kind {
            [CONSUMER] => {
                let times = [integer(first?)?, numbers.next().flatten().unwrap_or(-1)];
                group.consumers.insert(name.into(), times);
            }
            [GROUP] => {
                (group.last, group.read) = (to_id(first?)?, numbers.next().flatten().unwrap_or(-1));
            }
            [PENDING] => {
                let (delivered, deliveries) = (numbers.next()??, numbers.next()??);
                group
                    .pending
                    .insert(id, Pending { delivered, deliveries })
                    .is_none()
                    .then_some(())?;
                // Before Redis 8.8, every pending entry needs a consumer.
                group.consumers.entry(first?.into()).or_insert([delivered, -1]);
                owned.entry(first?.into()).or_default().push(id);
            }
            _ => {}
        }
        Some(())
    }

    /// The entries of each node.
    pub(crate) fn nodes(&self) -> Vec<&[(Id, Arguments<'b>)]> {
        let (mut nodes, mut start, mut bytes) = (Vec::new(), 0, 0);
        for (index, (_, strings)) in self.entries.iter().enumerate() {
            bytes += strings.0.len();
            let end = index + 1;
            if bytes >= NODE_BYTES || end - start == NODE_ENTRIES || end == self.entries.len() {
                nodes.push(&self.entries[start..end]);
                (start, bytes) = (end, 0);
            }
        }
        nodes
    }
}

/// The listpack of a node with at least one entry.
pub(crate) fn packed_node(entries: &[(Id, Arguments<'_>)], mut out: Listpack) -> Vec<u8> {
    fn pairs<'b>(mut strings: Arguments<'b>) -> Vec<[&'b [u8]; 2]> {
        std::iter::from_fn(|| Some([strings.next()?, strings.next()?])).collect()
    }
    let (base, shared) = (halves(entries[0].0), pairs(entries[0].1));
    [entries.len(), 0, shared.len()].into_iter().for_each(|count| out.number(count as i64));
    shared.iter().for_each(|[name, _]| out.text(name));
    out.number(0);
    for (id, strings) in entries {
        let own = pairs(*strings);
        let is_same = own.iter().map(|it| it[0]).eq(shared.iter().map(|it| it[0]));
        out.number(if is_same { SAME_NAMES } else { 0 });
        for (half, base) in halves(*id).into_iter().zip(base) {
            out.number(half.wrapping_sub(base).cast_signed());
        }
        let count = own.len() as i64;
        if !is_same {
            out.number(count);
        }
        own.iter().flat_map(|it| &it[is_same.into()..]).for_each(|string| out.text(string));
        out.number(if is_same { count + 3 } else { 2 * count + 4 });
    }
    out.finish()
}
