//! Deletes items, including the variants of memcached's meta delete (`md`) that invalidate or empty
//! an item.

use crate::Shard;
use crate::items::linking::{Content, Put};
use crate::keyspace::keyspace;
use ringlane_memory::index::Entry;
use ringlane_memory::item::{self, BINARY_KEY, Head, STALE, WON};
use ringlane_types::ValueType;
use ringlane_types::request::{Delete, Request, Response};
use ringlane_types::time::{Deadline, Instant};

impl Shard {
    pub(crate) fn delete(
        &mut self,
        request: &Request<'_>,
        delete: &Delete,
        now: Instant,
    ) -> Response<'static> {
        // Emptying stores an item: allocate first, since that may evict the one found.
        let has_capacity = delete.empty.is_none()
            || self.allocator.make_index_space(request.hash, now, &mut keyspace!(self));
        let Ok((entry, head)) = self.find_settled(request, now) else {
            self.counters.delete_misses += 1;
            keyspace!(self).bury_missing(request, now);
            return Response::NotFound;
        };
        if delete.compare.is_some_and(|cas| cas != head.version || cas == 0) {
            self.counters.delete_misses += 1;
            return Response::Exists;
        }
        if !delete.invalidate {
            self.counters.delete_hits += 1;
            self.items.class_mut(self.items.slab().class_of(head.item)).delete_hits += 1;
        }
        match delete.empty {
            // As when the emptied item cannot be allocated, the old value is removed.
            Some(_) if !has_capacity => {
                keyspace!(self).remove_or_bury(request, Some((entry, head)), now);
                Response::OutOfMemory
            }
            Some(flags) => self.empty(request, delete, flags, entry, head, now),
            None if delete.invalidate => self.invalidate(request, delete, entry, &head, now),
            None => {
                keyspace!(self).remove_or_bury(request, Some((entry, head)), now);
                Response::Deleted
            }
        }
    }

    /// Marks an item stale, so that the next reader wins the lease.
    fn invalidate(
        &mut self,
        request: &Request<'_>,
        delete: &Delete,
        entry: Entry,
        head: &Head,
        now: Instant,
    ) -> Response<'static> {
        let mut item = head.item;
        match delete.deadline {
            Some(deadline) if deadline.is_past(now) => {
                keyspace!(self).remove_or_bury(request, Some((entry, *head)), now);
                return Response::Deleted;
            }
            Some(deadline) => {
                item = self
                    .allocator
                    .set_deadline(request.hash, head, deadline, now, &mut keyspace!(self))
                    .item
            }
            None => {}
        }
        // A collection's version must only increase: journal replay uses it to recognise the
        // commands that a snapshot already contains.
        let is_string =
            self.items.type_of(&Head::read(self.items.memory(), item)) == ValueType::String;
        let version = self.versions.cas_or_next(delete.cas.filter(|_| is_string));
        let memory = self.items.memory_mut();
        let marks = Head::read(memory, item).marks;
        item::set_marks(memory, item, marks & !WON | STALE);
        item::set_version(memory, item, version);
        Response::Deleted
    }

    /// Keeps an item but empties its value.
    fn empty(
        &mut self,
        request: &Request<'_>,
        delete: &Delete,
        flags: u32,
        entry: Entry,
        head: Head,
        now: Instant,
    ) -> Response<'static> {
        let deadline = delete.deadline.unwrap_or(Deadline::NEVER);
        if deadline.is_past(now) {
            keyspace!(self).remove_or_bury(request, Some((entry, head)), now);
            return Response::Deleted;
        }
        let asked = delete.cas.filter(|&cas| cas != 0);
        let version = if asked.is_some() || delete.invalidate || self.versions.has_tombstones() {
            self.versions.cas_or_next(asked)
        } else {
            head.version
        };
        let stale = if delete.invalidate { STALE } else { 0 };
        let marks = head.marks & BINARY_KEY | stale;
        let database = request.database();
        let put = Put { database, flags, deadline, marks, version, content: Content::Bytes(b"") };
        match self.put_over(request, Some((entry, head)), &put, true, now) {
            Some(_) => Response::Deleted,
            None => Response::OutOfMemory,
        }
    }
}
