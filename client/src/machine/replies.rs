//! Reads replies and pushes, and passes each to whatever expects it.

use std::time::Duration;

use ringlane_protocol::compact::client::ResponseFrame;
use ringlane_protocol::compact::{Opcode, Push, Status, Topology, features::CORE};

use super::connections::Expected;
use super::dispatch::Reach;
use super::message::Response;
use super::slots::Key;
use super::wire::{self, malformed};
use super::{ConnectionId, Machine, Sharing, StepRef, redis};
use crate::error::{Error, ErrorKind, Result};
use crate::transport::KEPT_BYTES_MAX;
use crate::value::Reply;

/// The limit of replies that carry no item, even if values have a lower one.
const REPLY_BYTES_MIN: usize = 1 << 20;
const PUSH_BYTES_MAX: usize = 64 << 20;

impl Machine {
    /// Passes in bytes from a connection, split at any positions. Malformed bytes close it.
    pub fn receive(&mut self, id: ConnectionId, bytes: &[u8], now: Duration) {
        self.set_time(now);
        let key = id.0;
        let Some(connection) = self.connections.get_mut(key) else { return };
        self.counters.bytes_received += bytes.len() as u64;
        connection.heard_at = self.now;
        let (node, mut input) = (connection.node, std::mem::take(&mut connection.input));
        let is_buffered = !input.is_empty();
        if is_buffered {
            input.extend_from_slice(bytes);
        }
        let mut replies = 0;
        let read = self.read_all(key, if is_buffered { &input } else { bytes }, &mut replies);
        if replies > 0 {
            self.nodes.all[node].health.record_successes(replies, &self.config.breaker, self.now);
        }
        match (read, self.connections.get_mut(key)) {
            (Ok(used), Some(connection)) => {
                match is_buffered {
                    true => drop(input.drain(..used)),
                    false => input.extend_from_slice(&bytes[used..]),
                }
                if input.is_empty() {
                    input.shrink_to(KEPT_BYTES_MAX);
                }
                connection.input = input;
                self.release(key);
            }
            (Err(error), Some(connection)) => {
                let error = Error::new(error.kind(), format!("{}: {error}", connection.address));
                if error.kind() == ErrorKind::Protocol || error.is_transient() {
                    self.record_failure(node);
                }
                self.fail_connection(key, &error);
            }
            (_, None) => {}
        }
        self.run_deferred();
    }

    /// Returns the number of bytes used. Handling a reply may close the connection.
    fn read_all(&mut self, key: Key, input: &[u8], replies: &mut u64) -> Result<usize> {
        let mut rest = input;
        while let Some(connection) = self.connections.get_mut(key).filter(|_| !rest.is_empty()) {
            let (is_ready, skipped) = (connection.is_ready, connection.skip.min(rest.len()));
            connection.skip -= skipped;
            let used = match connection.speaks_redis {
                _ if skipped > 0 => Some(skipped),
                true => self.read_redis(key, rest)?,
                false if Push::begins(rest) => self.read_push(key, rest)?,
                false => self.read_compact(key, rest)?,
            };
            let Some(used) = used else { break };
            *replies += u64::from(is_ready);
            rest = &rest[used..];
        }
        Ok(input.len() - rest.len())
    }

    /// Removes the expectation with this opaque, and returns it with its sequence number.
    #[inline]
    fn take_expected(&mut self, key: Key, opaque: u32) -> Result<(Expected, u64)> {
        let connection = &mut self.connections[key];
        let offset = opaque.wrapping_sub(connection.first as u32);
        let sequence = connection.first + u64::from(offset);
        let expected = match connection.expected.get_mut(offset as usize) {
            None | Some(Expected::Arrived) => return Err(malformed("a reply has no request")),
            Some(entry) => std::mem::replace(entry, Expected::Arrived),
        };
        while matches!(connection.expected.front(), Some(Expected::Arrived)) {
            connection.expected.pop_front();
            connection.first += 1;
        }
        connection.owed -= usize::from(matches!(expected, Expected::Step(..)));
        Ok((expected, sequence))
    }

    fn read_redis(&mut self, key: Key, input: &[u8]) -> Result<Option<usize>> {
        let connection = &mut self.connections[key];
        let (node, opaque) = (connection.node, connection.first as u32);
        let limit = self.config.value_bytes_max.saturating_add(64);
        let Some((reply, length)) = connection.scanner.next(input, limit)? else { return Ok(None) };
        match self.take_expected(key, opaque)? {
            (Expected::Step(step, _), at) if self.is_sent(step, key, at) => {
                self.conclude(step, node, redis::response(reply), None);
            }
            (Expected::Setup, _) => {
                match redis::response(reply) {
                    // A server may have no users, and a user may lack the right to PING.
                    Err(error) if error.to_string().contains("without any password") => {}
                    Err(error) if error.to_string().contains("'ping'") => {}
                    result => drop(result?),
                }
                if self.connections[key].expected.is_empty() {
                    self.make_ready(key);
                }
            }
            _ => {}
        }
        Ok(Some(length))
    }

    #[inline]
    fn read_compact(&mut self, key: Key, input: &[u8]) -> Result<Option<usize>> {
        let (frame, value_at, length) = match ResponseFrame::decode_head(input) {
            Ok(Some((frame, value_at, length))) => (frame, value_at, length as usize),
            Ok(None) if input[0] >= Opcode::Hello as u8 => return Ok(None),
            _ => return Err(malformed("the reply is not in the compact protocol")),
        };
        if length > self.config.value_bytes_max {
            if wire::has_item(&frame) {
                self.refuse_long(key, &frame, length)?;
                return Ok(Some(value_at));
            } else if length > REPLY_BYTES_MIN {
                return Err(malformed("a reply is too long"));
            }
        }
        let Some(value) = input[value_at..].get(..length) else { return Ok(None) };
        self.read_response(key, &ResponseFrame { value, ..frame })?;
        Ok(Some(value_at + length))
    }

    fn read_push(&mut self, key: Key, input: &[u8]) -> Result<Option<usize>> {
        let (push, length) = match Push::decode(input) {
            Ok(Some(decoded)) => decoded,
            Ok(None) if input.len() <= PUSH_BYTES_MAX => return Ok(None),
            _ => return Err(malformed("a push is invalid or too long")),
        };
        match push {
            Push::Invalidate(keys) => {
                self.counters.invalidations += 1;
                self.near.iter_mut().for_each(|near| keys.for_each(|key| near.invalidate(key)));
            }
            Push::InvalidateAll => {
                self.counters.invalidations += 1;
                self.near.iter_mut().for_each(|near| near.clear());
            }
            Push::Work => {}
            Push::Topology { epoch } => {
                self.nodes.refresh_at = self.now;
                let is_ready = self.connections[key].is_ready;
                if self.sharing == Sharing::Multiplexed && is_ready && self.take_refresh() {
                    self.write(key, Expected::Hello, |opaque, out| wire::hello(None, opaque, out));
                }
                if let Some(near) = self.near.as_mut().filter(|_| epoch > self.nodes.epoch) {
                    near.expire_all(self.now);
                }
            }
        }
        Ok(Some(length))
    }

    #[cold]
    fn refuse_long(&mut self, key: Key, frame: &ResponseFrame<'_>, length: usize) -> Result<()> {
        self.connections[key].skip = length;
        match self.take_expected(key, frame.opaque)? {
            (Expected::Step(step, _), at) if self.is_sent(step, key, at) => {
                let message = format!("the value's {length} bytes exceed value_bytes_max");
                self.fail(step, Error::new(ErrorKind::TooLarge, message));
            }
            (Expected::Hello | Expected::Setup, _) => return Err(malformed("a reply is too long")),
            _ => {}
        }
        Ok(())
    }

    #[inline]
    fn read_response(&mut self, key: Key, frame: &ResponseFrame<'_>) -> Result<()> {
        let connection = &mut self.connections[key];
        let (node, features) = (connection.node, connection.features);
        if frame.more {
            let (statistics, bytes) = &mut connection.statistics;
            *bytes += 64 + frame.key.len() + frame.value.len();
            statistics.extend([frame.key, frame.value].map(|text| Reply::Bytes(text.into())));
            let fits = *bytes <= self.config.value_bytes_max.max(REPLY_BYTES_MIN);
            let is_valid = fits && frame.opcode == Opcode::Stats;
            return is_valid.then_some(()).ok_or_else(|| malformed("a reply has too many parts"));
        }
        let statistics = (frame.opcode == Opcode::Stats)
            .then(|| Box::new(Reply::Array(std::mem::take(&mut connection.statistics).0)));
        match self.take_expected(key, frame.opaque)? {
            (Expected::Step(step, opcode), at) if self.is_sent(step, key, at) => {
                if opcode != frame.opcode {
                    let error = malformed("a reply is for another command");
                    self.retry(step, node, Reach::Unknown, error.clone());
                    return Err(error);
                }
                let result = wire::response(frame, features)
                    .map_err(|error| wire::with_limit(error, self.connections[key].item_bytes_max));
                let result = result.map(|response| Response { reply: statistics, ..response });
                let is_tracked = self.tracks(features);
                if is_tracked && self.connections[key].is_retired {
                    // The connection closes before the invalidation can arrive.
                    self.step(step).near_mark = None;
                }
                self.conclude(step, node, result, is_tracked.then_some(key));
            }
            (Expected::Hello, _) => self.read_hello(key, frame)?,
            (Expected::Setup, _) => {
                wire::response(frame, features)?;
                self.make_ready(key);
            }
            // Without its registration, an entry would never be invalidated.
            (Expected::Ignored, _) if wire::is_failed_tracking(frame) => self.retire(key),
            _ => {}
        }
        Ok(())
    }

    #[inline]
    fn conclude(
        &mut self,
        at: StepRef,
        node: usize,
        result: Result<Response>,
        tracker: Option<Key>,
    ) {
        match result {
            Ok(response) => self.succeed(at, response, tracker),
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
                self.retry(at, node, Reach::Unknown, error);
            }
            Err(error) => self.retry(at, node, Reach::Refused, error),
        }
    }

    #[cold]
    fn read_hello(&mut self, key: Key, frame: &ResponseFrame<'_>) -> Result<()> {
        let is_ready = self.connections[key].is_ready;
        if frame.status != Status::Ok {
            let refusal = wire::response(frame, 0).and(Err(malformed("HELLO has an odd status")));
            return if is_ready { Ok(()) } else { refusal };
        }
        let hello = Topology::from_bytes(frame.value);
        let hello = hello.map_err(|_| malformed("the reply to HELLO is invalid"))?;
        self.apply_hello(key, &hello)?;
        let Some(connection) = self.connections.get_mut(key).filter(|_| !is_ready) else {
            return Ok(());
        };
        connection.features = hello.features;
        connection.item_bytes_max = hello.item_bytes_max;
        let core = connection.core as u16;
        let is_seed = self.nodes.all[connection.node].is_seed();
        if hello.features & CORE != 0 && core != hello.core && !is_seed {
            self.write(key, Expected::Ignored, |opaque, out| wire::core(core, opaque, out));
        }
        match self.config.database {
            0 => self.make_ready(key),
            database => {
                self.write(key, Expected::Setup, |opaque, out| wire::select(database, opaque, out));
            }
        }
        Ok(())
    }
}
