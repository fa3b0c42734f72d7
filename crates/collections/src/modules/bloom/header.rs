//! The first element of a Bloom filter: its terms, its counts and the sizes of its layers.
//!
//! ```text
//! header  seed u64 | error f64 | first capacity u64 | expansion u32 | items u64 | capacity u64 | layer...
//! layer   pages u32 | page bytes u16 | bits per item u8
//! ```
//!
//! It is a scalable Bloom filter (Almeida et al., 2007): a full one gets a larger *layer* with a lower error rate. Layer
//! `n`, from 1, has the rate `error / (n * (n + 1))`, so all together stay below `error`. Each layer is blocked (Putze et al.,
//! 2007): all bits of an item are in one page.
//!
//! Replicas repeat the commands, so sizes use no floating-point function whose result could differ between hosts.

use ringlane_types::call::integer;
use ringlane_types::hash::split_mix;
use ringlane_types::wire::{Reader, SliceWriter, Writer};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::command_context::Refusal;
use crate::sequence::BLOCK_BYTES;

pub(super) const TOO_LARGE: Refusal = "ERR a filter has at most 512 MiB and 1024 layers";
/// With its lengths, such a page fills a block.
pub(super) const PAGE_BYTES_MAX: usize = BLOCK_BYTES - 8;
const FILTER_BYTES_MAX: u64 = 512 << 20;
const LAYERS_MAX: usize = 1024;
const FIXED_BYTES: usize = 44;
const LAYER_BYTES: usize = 7;
const ERROR_MIN: f64 = 1e-30;

/// What a filter is created with.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) seed: u64,
    /// The highest rate of false positives.
    pub(super) error: f64,
    /// The items of the first layer.
    pub(super) capacity: u64,
    /// The factor by which each layer exceeds the one before. With 0, there is only one.
    pub(super) expansion: u32,
}

impl Terms {
    pub(super) const DEFAULT: Self = Self { seed: 0, error: 0.01, capacity: 100, expansion: 2 };
}

pub(super) fn error_rate(text: &[u8]) -> Result<f64, Refusal> {
    let rate = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    let rate = rate.ok_or("ERR bad error rate")?;
    if (ERROR_MIN..1.0).contains(&rate) { Ok(rate) } else { Err("ERR (0 < error rate range < 1)") }
}

pub(super) fn capacity(text: &[u8]) -> Result<u64, Refusal> {
    let capacity = u64::try_from(integer(text).ok_or("ERR bad capacity")?).ok();
    capacity.filter(|it| *it > 0).ok_or("ERR (capacity should be larger than 0)")
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) terms: Terms,
    pub(super) items: u64,
    /// The items of all layers.
    pub(super) capacity: u64,
}

impl Header {
    /// The header of a filter that has no layer yet.
    pub(super) fn new(terms: Terms) -> Self {
        Self { terms, items: 0, capacity: 0 }
    }

    pub(super) fn read(row: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(row);
        let terms = Terms {
            seed: reader.u64().ok()?,
            error: f64::from_bits(reader.u64().ok()?),
            capacity: reader.u64().ok()?,
            expansion: reader.u32().ok()?,
        };
        let header = Self { terms, items: reader.u64().ok()?, capacity: reader.u64().ok()? };
        let is_sound = (ERROR_MIN..1.0).contains(&terms.error)
            && header.items <= header.capacity
            && row.len() <= FIXED_BYTES + LAYERS_MAX * LAYER_BYTES
            && (row.len() - FIXED_BYTES).is_multiple_of(LAYER_BYTES);
        is_sound.then_some(header)
    }

    /// Overwrites all of a `row` but its layers.
    pub(super) fn write(&self, row: &mut [u8]) {
        let Terms { seed, error, capacity, expansion } = self.terms;
        let mut out = SliceWriter::new(&mut row[..FIXED_BYTES]);
        [seed, error.to_bits(), capacity].into_iter().for_each(|it| out.put_u64(it));
        out.put_u32(expansion);
        [self.items, self.capacity].into_iter().for_each(|it| out.put_u64(it));
    }

    pub(super) fn hash(&self, item: &[u8]) -> u128 {
        xxh3_128_with_seed(item, self.terms.seed)
    }

    /// Adds a layer to the header and to its `row`, which is empty for a new filter. Returns the layer's pages.
    pub(super) fn add_layer(&mut self, row: &mut Vec<u8>) -> Result<usize, Refusal> {
        row.resize(row.len().max(FIXED_BYTES), 0);
        let count = Layer::read_all(row).count();
        let Terms { error, capacity, expansion, .. } = self.terms;
        let capacity = capacity.saturating_mul(u64::from(expansion).saturating_pow(count as u32));
        let error = if expansion == 0 { error } else { error / ((count + 1) * (count + 2)) as f64 };
        let bits_per_item =
            (1..u8::MAX).find(|bits| error * (1u128 << bits.min(&127)) as f64 >= 1.0);
        let bits_per_item = bits_per_item.ok_or(TOO_LARGE)?;
        let bytes = layer_bytes(capacity, bits_per_item);
        let all = Layer::read_all(row).map(Layer::bytes).fold(bytes, u64::saturating_add);
        if all > FILTER_BYTES_MAX || count == LAYERS_MAX {
            return Err(TOO_LARGE);
        }
        let pages = bytes.div_ceil(PAGE_BYTES_MAX as u64);
        row.put_u32(pages as u32);
        row.put_u16(bytes.div_ceil(pages) as u16);
        row.put_u8(bits_per_item);
        self.capacity = self.capacity.saturating_add(capacity);
        self.write(row);
        Ok(pages as usize)
    }
}

/// The size at which a layer with this many items has half of its bits set, and a margin: some pages get more items than
/// others, and a small layer fills unevenly.
fn layer_bytes(capacity: u64, bits_per_item: u8) -> u64 {
    let hashes = f64::from(bits_per_item);
    let margin = 1.02 + hashes * hashes / (16 * PAGE_BYTES_MAX) as f64;
    let bits = capacity as f64 * hashes * std::f64::consts::LOG2_E * margin;
    ((bits + 3.0 * bits.sqrt()) / 8.0) as u64 | 1
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Layer {
    /// The index of its first page in the list.
    first_row: u64,
    pages: u32,
    page_bytes: u16,
    bits_per_item: u8,
}

/// Where a layer has the bits of an item.
pub(super) struct Probe<B> {
    /// The index of the page in the list.
    pub(super) row: usize,
    /// The offset of each byte in the page, and the bit in it.
    pub(super) bits: B,
}

impl Layer {
    /// The layers in the `row` of a header.
    pub(super) fn read_all(row: &[u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(&row[FIXED_BYTES..]);
        let mut next_row = 1;
        std::iter::from_fn(move || {
            let layer = Self {
                first_row: next_row,
                pages: reader.u32().ok()?,
                page_bytes: reader.u16().ok()?.clamp(1, PAGE_BYTES_MAX as u16),
                bits_per_item: reader.u8().ok()?,
            };
            next_row += u64::from(layer.pages);
            Some(layer)
        })
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes.into()
    }

    pub(super) fn bytes(self) -> u64 {
        u64::from(self.pages) * u64::from(self.page_bytes)
    }

    pub(super) fn probe(self, hash: u128) -> Probe<impl Iterator<Item = (usize, u8)>> {
        let below = |random: u64, bound: u32| ((random >> 32) * u64::from(bound)) >> 32;
        let page = split_mix(&mut ((hash >> 64) as u64 ^ self.first_row));
        let mut state = hash as u64 ^ page;
        let bits = (0..self.bits_per_item).map(move |_| {
            let bit = below(split_mix(&mut state), 8 * u32::from(self.page_bytes));
            (bit as usize / 8, 1 << (bit % 8))
        });
        Probe { row: (self.first_row + below(page, self.pages)) as usize, bits }
    }
}
