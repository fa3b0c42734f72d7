//! Read operations: `get`, `touch`, `gat`, and meta gets with leases.

use crate::items::linking::{Content, Put};
use crate::keyspace::keyspace;
use crate::{Absent, Shard};
use ringlane_memory::eviction::frequency;
use ringlane_memory::item::{self, FETCHED, Head, STALE, WON};
use ringlane_types::ValueType;
use ringlane_types::request::{Get, Marks, Purpose, Request, Response, Value, Vivify, placeholder};
use ringlane_types::time::{Deadline, Instant};

impl Shard {
    #[inline]
    pub(crate) fn get(&mut self, request: &Request<'_>, get: &Get, now: Instant) -> Response<'_> {
        let (_, head) = match self.find(request, now) {
            Ok(found) => found,
            // Most misses: there is nothing to resolve, create or count separately.
            Err(Absent::Missing) if get.purpose == Purpose::Get && get.vivify.is_none() => {
                self.counters.cmd_get += 1;
                self.counters.get_misses += 1;
                return Response::Miss;
            }
            Err(absent) => return self.miss(request, get, absent, now),
        };
        if get.reply_limit.is_limited()
            && head.value_bytes(self.items.memory()) > get.reply_limit.0 as usize
        {
            return self.reply_too_large(&{ head });
        }
        let class = self.items.slab().class_of(head.item);
        self.count_hit(get, class);
        if !get.no_use {
            if self.allocator.count_use() {
                // Calls get a copy, so that the head itself stays in registers.
                return self.get_learned(request, get, &{ head }, now);
            }
            let mask = self.items.frequency_mask();
            self.items.record_use(&head, frequency::count(head.accessed, mask, item::stamp(now)));
        }
        if is_special(get) {
            return self.get_special(request, get, &{ head }, now);
        }
        let Some(deadline) = self.items.near_deadline_of(&head) else {
            return self.reply_hit(request, get, &{ head }, now);
        };
        Response::Hit(self.items.hit_until(deadline, class, request.key.len(), &head, now))
    }

    /// Returns the response to a read whose value exceeds the reply limit. Nothing is changed or
    /// counted.
    #[cold]
    pub(crate) fn reply_too_large(&self, head: &Head) -> Response<'_> {
        let value_bytes = head.value_bytes(self.items.memory()) as u32;
        Response::ReplyTooLarge { value_bytes, request: &[] }
    }

    /// A hit that [`Shard::find`] has left to [`Shard::resolve`].
    fn get_resolved(
        &mut self,
        request: &Request<'_>,
        get: &Get,
        head: &Head,
        now: Instant,
    ) -> Response<'_> {
        if !get.omits_value && self.items.type_of(head) != ValueType::String {
            return Response::WrongType;
        }
        if head.value_bytes(self.items.memory()) > get.reply_limit.0 as usize {
            return self.reply_too_large(head);
        }
        self.count_hit(get, self.items.slab().class_of(head.item));
        if !get.no_use {
            self.allocator.use_item(head, now, &mut self.items);
        }
        self.reply_hit(request, get, head, now)
    }

    /// A hit from which the policy learns. Out of line, to keep other hits fast.
    #[inline(never)]
    fn get_learned(
        &mut self,
        request: &Request<'_>,
        get: &Get,
        head: &Head,
        now: Instant,
    ) -> Response<'_> {
        let accessed = self.allocator.learn_from_read(head, now);
        self.items.record_use(head, accessed);
        self.reply_hit(request, get, head, now)
    }

    /// Returns the response to a hit that is already counted.
    #[inline(never)]
    fn reply_hit(
        &mut self,
        request: &Request<'_>,
        get: &Get,
        head: &Head,
        now: Instant,
    ) -> Response<'_> {
        if is_special(get) {
            return self.get_special(request, get, head, now);
        }
        let class = self.items.slab().class_of(head.item);
        Response::Hit(self.items.hit_in(class, request.key.len(), head, now))
    }

    #[inline]
    fn count_hit(&mut self, get: &Get, class: u8) {
        let class = self.items.class_mut(class);
        match get.purpose {
            Purpose::Get if get.touch.is_none() => {
                self.counters.cmd_get += 1;
                self.counters.get_hits += 1;
                class.get_hits += 1;
            }
            Purpose::Get | Purpose::Touch => {
                self.counters.cmd_touch += 1;
                self.counters.touch_hits += 1;
                class.touch_hits += 1;
            }
            Purpose::Inspect => {}
            Purpose::Describe => self.counters.cmd_meta += 1,
        }
    }

    /// A hit of a read that changes the deadline, uses leases or leaves the value out.
    #[inline(never)]
    fn get_special(
        &mut self,
        request: &Request<'_>,
        get: &Get,
        head: &Head,
        now: Instant,
    ) -> Response<'_> {
        if get.touch.is_none() && get.refresh_below_seconds.is_none() && !head.has(STALE) {
            // Every meta get may take a lease: only a stale item grants one.
            let class = self.items.slab().class_of(head.item);
            let mut response =
                Response::Hit(self.items.hit_in(class, request.key.len(), head, now));
            leave_out_value(get, &mut response);
            return response;
        }
        self.items.begin_change();
        let deadline_before = self.items.deadline_of(head);
        let mut deadline = deadline_before;
        let mut at = *head;
        let mut gone = false;
        if let Some(touch) = get.touch {
            if touch.is_past(now) {
                gone = true;
                deadline = touch;
            } else {
                at = self.allocator.set_deadline(
                    request.hash,
                    head,
                    touch,
                    now,
                    &mut keyspace!(self),
                );
                deadline = self.items.deadline_of(&at);
            }
            self.versions.count_changes((deadline != deadline_before).into());
        }
        let win_sent = head.has(WON);
        let judged = if get.refresh_first { deadline_before } else { deadline };
        let refresh = get.wants_refresh(judged, now);
        let won = !win_sent && (get.lease && head.has(STALE) || refresh);
        if won {
            let marks = Head::read(self.items.memory(), at.item).marks;
            item::set_marks(self.items.memory_mut(), at.item, marks | WON);
        }
        if self.versions.has_tombstones() && (won || deadline != deadline_before) {
            // A replicated change gets its own version.
            at.version = self.versions.take_cas();
            item::set_version(self.items.memory_mut(), at.item, at.version);
        }
        if gone {
            self.send_to_limbo(request.hash, &at, now);
        }
        self.items.end_change();
        let mut hit = self.items.hit(&at, now);
        hit.deadline = deadline;
        hit.deadline_before = deadline_before;
        hit.idle_seconds = item::seconds_between(self.items.used_at(head), item::stamp(now));
        hit.marks = hit
            .marks
            .with(Marks::FETCHED, head.has(FETCHED))
            .with(Marks::WON, won)
            .with(Marks::WIN_SENT, win_sent);
        let mut response = Response::Hit(hit);
        leave_out_value(get, &mut response);
        response
    }

    #[cold]
    #[inline(never)]
    fn miss(
        &mut self,
        request: &Request<'_>,
        get: &Get,
        absent: Absent,
        now: Instant,
    ) -> Response<'_> {
        let absent = match absent {
            Absent::Unresolved => match self.resolve(request, now) {
                Ok((_, head)) => return self.get_resolved(request, get, &head, now),
                Err(absent) => absent,
            },
            absent => absent,
        };
        if let Some(vivify) = get.vivify
            && let Some(head) = self.vivify(request, &vivify, get.no_use, now)
        {
            let class = self.items.slab().class_of(head.item);
            self.count_hit(&Get { touch: None, ..*get }, class);
            let mut hit = self.items.hit(&head, now);
            if vivify.deadline.is_past(now) {
                hit.deadline = vivify.deadline;
            }
            hit.deadline_before = Deadline::NEVER;
            let shown = hit.marks.with(Marks::FETCHED, false).with(Marks::WIN_SENT, false);
            hit.marks = shown.with(Marks::WON, true);
            return Response::Hit(hit);
        }
        match get.purpose {
            // A meta get counts as a touch only when it hits.
            Purpose::Touch if !get.lease => {
                self.counters.cmd_touch += 1;
                self.counters.touch_misses += 1;
            }
            Purpose::Touch | Purpose::Get => {
                self.counters.cmd_get += 1;
                self.counters.get_misses += 1;
                self.counters.get_expired += u64::from(absent == Absent::Expired);
                self.counters.get_flushed += u64::from(absent == Absent::Flushed);
            }
            Purpose::Inspect => {}
            Purpose::Describe => self.counters.cmd_meta += 1,
        }
        Response::Miss
    }

    /// Creates the placeholder of the missing item, with its lease granted. `None` without memory.
    fn vivify(
        &mut self,
        request: &Request<'_>,
        vivify: &Vivify,
        no_use: bool,
        now: Instant,
    ) -> Option<Head> {
        self.items.begin_change();
        if !self.items.fits(request.key.len(), 0)
            || !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self))
        {
            return None;
        }
        let gone = vivify.deadline.is_past(now);
        let version = self.versions.first_cas(vivify.cas);
        let put = Put {
            database: request.database(),
            flags: placeholder::FLAGS,
            deadline: if gone { Deadline::NEVER } else { vivify.deadline },
            marks: WON
                | if vivify.binary_key { item::BINARY_KEY } else { 0 }
                | if no_use { 0 } else { FETCHED },
            version,
            content: Content::Bytes(b""),
        };
        let head = self.put_over(request, None, &put, true, now)?;
        let head = Head::read(self.items.memory(), head.item);
        if gone {
            self.send_to_limbo(request.hash, &head, now);
        }
        Some(head)
    }
}

/// Whether a hit needs more than returning the item.
#[inline(always)]
fn is_special(get: &Get) -> bool {
    get.touch.is_some() || (get.lease | get.omits_value) || get.refresh_below_seconds.is_some()
}

/// Removes the value from the response, in place, if `get` asks to omit the value.
#[inline(always)]
fn leave_out_value(get: &Get, response: &mut Response<'_>) {
    if get.omits_value
        && let Response::Hit(hit) = response
    {
        hit.value = Value::Whole(&[]);
    }
}
