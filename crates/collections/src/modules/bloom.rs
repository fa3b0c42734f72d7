//! Bloom filter commands (BF.ADD, BF.EXISTS, BF.RESERVE and others).
//!
//! A filter is stored like a list. The first element is its [`header`], and each further one a *page* of bits. A page is an
//! empty string until it gets its first item, so creating or scaling a filter writes little.

use ringlane_types::call::{KeyCommand, integer};
use xxhash_rust::xxh3::xxh3_64;

use crate::command_context::{CommandContext, Outcome, Refusal, SYNTAX};
use crate::layout::text;
use crate::memory::Memory;
use header::{Header, Layer, Probe, Terms};

mod header;

const NOT_FOUND: Refusal = "ERR not found";
const FULL: Refusal = "ERR non scaling filter is full";
const DAMAGED: Refusal = "ERR the filter was restored from a damaged payload";
const EXPANDS_NONSCALING: Refusal = "ERR Nonscaling filters cannot expand";

impl<M: Memory> CommandContext<'_, '_, M> {
    pub(crate) fn execute_on_filter(&mut self, function: KeyCommand) -> Outcome {
        use KeyCommand::*;
        match function {
            BloomReserve => self.reserve(),
            BloomAdd => self.add_item(Terms::DEFAULT),
            BloomMAdd => self.add_items(Terms::DEFAULT),
            BloomInsert => self.insert_items(),
            BloomExists => self.has_item(),
            BloomMExists => self.list_each(Self::has_item),
            BloomCard => {
                let items = self.header()?.map_or(0, |header| header.items);
                self.reply.integer(items as i64);
                Ok(())
            }
            BloomInfo => self.describe_filter(),
            _ => unreachable!("{function:?} works on no filter"),
        }
    }

    fn row(&self, index: usize) -> Result<&[u8], Refusal> {
        let list = &self.collection.elements;
        (index < list.count()).then(|| text(list.at_index(index, self.memory))).ok_or(DAMAGED)
    }

    /// The header, unless the key is missing.
    fn header(&self) -> Result<Option<Header>, Refusal> {
        let read = || Header::read(self.row(0)?).ok_or(DAMAGED);
        (!self.is_empty()).then(read).transpose()
    }

    /// Whether any layer has all bits of an item.
    fn contains(&self, header: &Header, item: &[u8]) -> Result<bool, Refusal> {
        let hash = header.hash(item);
        for layer in Layer::read_all(self.row(0)?) {
            let Probe { row, mut bits } = layer.probe(hash);
            let page = self.row(row)?;
            if bits.all(|(at, bit)| page.get(at).is_some_and(|byte| byte & bit != 0)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// BF.EXISTS.
    fn has_item(&mut self) -> Outcome {
        let item = self.argument()?;
        let has = self.header()?.map(|header| self.contains(&header, item)).transpose()?;
        self.reply.boolean(has == Some(true));
        Ok(())
    }

    /// BF.ADD. A missing filter is created with these `terms`.
    fn add_item(&mut self, terms: Terms) -> Outcome {
        let item = self.argument()?;
        let mut header = self.header()?.unwrap_or(Header::new(terms));
        if !self.is_empty() && self.contains(&header, item)? {
            self.reply.boolean(false);
            return Ok(());
        }
        if header.items >= header.capacity {
            if header.terms.expansion == 0 && !self.is_empty() {
                return Err(FULL);
            }
            self.add_layer(&mut header)?;
        }
        let layer = Layer::read_all(self.row(0)?).last().ok_or(DAMAGED)?;
        let Probe { row, bits } = layer.probe(header.hash(item));
        if self.row(row)?.len() != layer.page_bytes() {
            self.replace_row(row, &[0; header::PAGE_BYTES_MAX][..layer.page_bytes()])?;
        }
        header.items += 1;
        let list = &mut self.collection.elements;
        list.edit(row, self.memory, |page| bits.for_each(|(at, bit)| page[at] |= bit));
        list.edit(0, self.memory, |bytes| header.write(bytes));
        self.has_changed = true;
        self.reply.boolean(true);
        Ok(())
    }

    /// BF.MADD.
    fn add_items(&mut self, terms: Terms) -> Outcome {
        if self.is_empty() {
            self.add_layer(&mut Header::new(terms))?;
        }
        self.list_each(|run| match run.add_item(terms) {
            Err(why @ (FULL | header::TOO_LARGE)) => {
                run.reply.error(why);
                Ok(())
            }
            outcome => outcome,
        })
    }

    fn replace_row(&mut self, index: usize, row: &[u8]) -> Outcome {
        self.prepare_listed(row)?;
        let list = &mut self.collection.elements;
        list.insert(list.seek(index, self.memory), &self.element, self.memory)?;
        list.remove_range(index + 1, 1, self.memory);
        Ok(())
    }

    /// Creates a filter, or gives it another layer. Without the memory, nothing changes.
    fn add_layer(&mut self, header: &mut Header) -> Outcome {
        let count = self.collection.count();
        let mut first = if count == 0 { Vec::new() } else { self.row(0)?.to_vec() };
        let pages = header.add_layer(&mut first)?;
        self.prepare_listed(b"")?;
        let list = &mut self.collection.elements;
        let added = (count..count.max(1) + pages)
            .try_for_each(|_| list.insert(list.end(), &self.element, self.memory));
        added.map_err(Refusal::from).and_then(|()| self.replace_row(0, &first)).inspect_err(
            |_| {
                let list = &mut self.collection.elements;
                list.remove_range(count, list.count() - count, self.memory);
            },
        )?;
        self.has_changed = true;
        Ok(())
    }

    /// BF.RESERVE.
    fn reserve(&mut self) -> Outcome {
        let error = header::error_rate(self.argument()?)?;
        let capacity = header::capacity(self.argument()?)?;
        let mut terms = Terms { error, capacity, ..Terms::DEFAULT };
        let mut growth = Growth::default();
        while let Some(option) = self.arguments.next() {
            self.read_growth(option, &mut growth)?;
        }
        terms.expansion = growth.expansion()?;
        if !self.is_empty() {
            return Err("ERR item exists");
        }
        self.reply.word("OK");
        self.add_layer(&mut Header::new(terms))
    }

    /// BF.INSERT.
    fn insert_items(&mut self) -> Outcome {
        let mut terms = Terms::DEFAULT;
        let mut growth = Growth::default();
        let mut may_create = true;
        loop {
            match self.argument()? {
                option if is(option, "ITEMS") && !self.arguments.0.is_empty() => break,
                option if is(option, "CAPACITY") => {
                    terms.capacity = header::capacity(self.argument()?)?
                }
                option if is(option, "ERROR") => {
                    terms.error = header::error_rate(self.argument()?)?
                }
                option if is(option, "SEED") => terms.seed = xxh3_64(self.argument()?),
                option if is(option, "NOCREATE") => may_create = false,
                option => self.read_growth(option, &mut growth)?,
            }
        }
        terms.expansion = growth.expansion()?;
        if self.is_empty() && !may_create { Err(NOT_FOUND) } else { self.add_items(terms) }
    }

    fn read_growth(&mut self, option: &[u8], growth: &mut Growth) -> Outcome {
        if is(option, "NONSCALING") {
            growth.is_fixed = true;
        } else if is(option, "EXPANSION") {
            let factor = integer(self.argument()?).and_then(|it| it.try_into().ok());
            growth.factor = Some(factor.ok_or("ERR bad expansion")?);
        } else {
            return Err(SYNTAX);
        }
        Ok(())
    }

    /// BF.INFO.
    fn describe_filter(&mut self) -> Outcome {
        let Header { terms, items, capacity } = self.header()?.ok_or(NOT_FOUND)?;
        let first = self.row(0)?;
        let bytes = first.len() as u64 + Layer::read_all(first).map(Layer::bytes).sum::<u64>();
        let facts = [
            ("CAPACITY", "Capacity", Some(capacity)),
            ("SIZE", "Size", Some(bytes)),
            ("FILTERS", "Number of filters", Some(Layer::read_all(first).count() as u64)),
            ("ITEMS", "Number of items inserted", Some(items)),
            ("EXPANSION", "Expansion rate", Some(terms.expansion.into()).filter(|it| *it > 0)),
        ];
        let wanted = self.arguments.next();
        let facts = facts.iter().filter(|(option, ..)| wanted.is_none_or(|it| is(it, option)));
        if facts.clone().count() == 0 || !self.arguments.0.is_empty() {
            return Err("ERR Invalid information value");
        }
        self.reply.map(facts.clone().count());
        for (_, name, value) in facts {
            self.reply.word(name);
            match value {
                Some(value) => self.reply.integer(*value as i64),
                None => self.reply.null(),
            }
        }
        Ok(())
    }
}

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// The options `EXPANSION` and `NONSCALING`.
#[derive(Default)]
struct Growth {
    factor: Option<u32>,
    is_fixed: bool,
}

impl Growth {
    fn expansion(&self) -> Result<u32, Refusal> {
        match (self.is_fixed, self.factor) {
            (true, Some(1..)) => Err(EXPANDS_NONSCALING),
            (true, _) => Ok(0),
            (false, factor) => Ok(factor.unwrap_or(Terms::DEFAULT.expansion)),
        }
    }
}
