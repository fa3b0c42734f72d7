//! The sets of ACL categories that the command tables of several protocols share.

use ringlane_types::command::Categories;

pub(crate) const READ: Categories = Categories::READ.and(Categories::STRING).and(Categories::FAST);
pub(crate) const WRITE: Categories =
    Categories::WRITE.and(Categories::STRING).and(Categories::FAST);
/// Returns a value and changes the item.
pub(crate) const READ_WRITE: Categories = READ.and(WRITE);
pub(crate) const READ_KEY: Categories =
    Categories::READ.and(Categories::KEYSPACE).and(Categories::FAST);
pub(crate) const WRITE_KEY: Categories =
    Categories::WRITE.and(Categories::KEYSPACE).and(Categories::FAST);
pub(crate) const CONNECTION: Categories = Categories::CONNECTION.and(Categories::FAST);
pub(crate) const ADMIN: Categories =
    Categories::ADMIN.and(Categories::SLOW).and(Categories::DANGEROUS);
/// Removes everything.
pub(crate) const FLUSH: Categories =
    Categories::KEYSPACE.and(Categories::WRITE).and(Categories::SLOW).and(Categories::DANGEROUS);

/// Replaces the category `FAST` with `SLOW`.
pub(crate) const fn slow(categories: Categories) -> Categories {
    categories.without(Categories::FAST).and(Categories::SLOW)
}

// Used only by Redis commands.
pub(crate) const READ_LIST: Categories =
    Categories::READ.and(Categories::LIST).and(Categories::FAST);
pub(crate) const WRITE_LIST: Categories =
    Categories::WRITE.and(Categories::LIST).and(Categories::FAST);
pub(crate) const READ_HASH: Categories =
    Categories::READ.and(Categories::HASH).and(Categories::FAST);
pub(crate) const WRITE_HASH: Categories =
    Categories::WRITE.and(Categories::HASH).and(Categories::FAST);
pub(crate) const READ_SET: Categories = Categories::READ.and(Categories::SET).and(Categories::FAST);
pub(crate) const WRITE_SET: Categories =
    Categories::WRITE.and(Categories::SET).and(Categories::FAST);
pub(crate) const READ_SORTED_SET: Categories =
    Categories::READ.and(Categories::SORTED_SET).and(Categories::FAST);
pub(crate) const WRITE_SORTED_SET: Categories =
    Categories::WRITE.and(Categories::SORTED_SET).and(Categories::FAST);
pub(crate) const READ_GEO: Categories = Categories::READ.and(Categories::GEO).and(Categories::SLOW);
pub(crate) const WRITE_GEO: Categories =
    Categories::WRITE.and(Categories::GEO).and(Categories::SLOW);
pub(crate) const READ_HLL: Categories =
    Categories::READ.and(Categories::HYPERLOGLOG).and(Categories::SLOW);
pub(crate) const WRITE_HLL: Categories =
    Categories::WRITE.and(Categories::HYPERLOGLOG).and(Categories::FAST);
/// Reads collections of any kind, and takes long.
pub(crate) const SORT: Categories = Categories::LIST
    .and(Categories::SET)
    .and(Categories::SORTED_SET)
    .and(Categories::SLOW)
    .and(Categories::DANGEROUS);
pub(crate) const READ_STREAM: Categories =
    Categories::READ.and(Categories::STREAM).and(Categories::FAST);
pub(crate) const WRITE_STREAM: Categories =
    Categories::WRITE.and(Categories::STREAM).and(Categories::FAST);
pub(crate) const WAIT_LIST: Categories = Categories::WRITE.and(Categories::LIST).and(WAIT);
pub(crate) const WAIT_SORTED_SET: Categories =
    Categories::WRITE.and(Categories::SORTED_SET).and(WAIT);
pub(crate) const WAIT: Categories = Categories::SLOW.and(Categories::BLOCKING);
pub(crate) const READ_SLOW: Categories =
    Categories::READ.and(Categories::STRING).and(Categories::SLOW);
pub(crate) const READ_BITS: Categories =
    Categories::READ.and(Categories::BITMAP).and(Categories::SLOW);
pub(crate) const WRITE_BITS: Categories =
    Categories::WRITE.and(Categories::BITMAP).and(Categories::SLOW);
pub(crate) const SCAN: Categories =
    Categories::READ.and(Categories::KEYSPACE).and(Categories::SLOW);
pub(crate) const RESTORE: Categories =
    Categories::WRITE.and(Categories::KEYSPACE).and(Categories::SLOW).and(Categories::DANGEROUS);
pub(crate) const SCRIPTING: Categories = Categories::SCRIPTING.and(Categories::SLOW);
pub(crate) const READ_JSON: Categories =
    Categories::READ.and(Categories::JSON).and(Categories::SLOW);
pub(crate) const WRITE_JSON: Categories =
    Categories::WRITE.and(Categories::JSON).and(Categories::SLOW);
pub(crate) const READ_BLOOM: Categories =
    Categories::READ.and(Categories::BLOOM).and(Categories::FAST);
pub(crate) const WRITE_BLOOM: Categories =
    Categories::WRITE.and(Categories::BLOOM).and(Categories::FAST);
