//! Converts command replies to Lua values, and Lua values to replies.

use ringlane_types::data::{DataItem, DataWriter, EncodedResp};

use crate::lua::{Fallible, Lua, Slot, Type};
use crate::numbers;

/// Maximum nesting of a reply. The limit also ends the recursion for a table that contains itself.
const DEPTH_MAX: usize = 1000;

impl Lua<'_> {
    /// Pushes a field of a table.
    pub(crate) fn push_field(&mut self, table: Slot, name: &str) -> Fallible<Slot> {
        self.push_bytes(name.as_bytes())?;
        Ok(self.look_up(table))
    }

    /// Sets a field of a table to what `push` pushes.
    pub(crate) fn set_field<T>(
        &mut self,
        table: Slot,
        name: &str,
        push: impl FnOnce(&mut Self) -> Fallible<T>,
    ) -> Fallible {
        self.push_bytes(name.as_bytes())?;
        push(self)?;
        self.set(table)
    }

    /// Pushes a table with one field.
    pub(crate) fn push_tagged<T>(
        &mut self,
        name: &str,
        push: impl FnOnce(&mut Self) -> Fallible<T>,
    ) -> Fallible<Slot> {
        let table = self.push_record()?;
        self.set_field(table, name, push)?;
        Ok(table)
    }

    /// Pushes the next reply in `data`, which may be RESP2 or RESP3.
    pub(crate) fn push_reply(&mut self, data: &mut EncodedResp<'_>) -> Fallible<Slot> {
        if let [b'$' | b'*', b'-', b'1', b'\r', b'\n', rest @ ..] = data.0 {
            data.0 = rest;
            return self.push_boolean(false);
        }
        match data.next().ok_or("the answer of a command cannot be read")? {
            DataItem::Null => self.push_nil(),
            DataItem::Integer(number) => self.push_number(number as f64),
            DataItem::Boolean(yes) => self.push_boolean(yes),
            DataItem::Bytes(bytes) => self.push_bytes(bytes),
            DataItem::Word(word) => self.push_tagged("ok", |lua| lua.push_bytes(word)),
            DataItem::Error(text) => self.push_tagged("err", |lua| lua.push_bytes(text)),
            DataItem::Double(text) => {
                let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
                self.push_tagged("double", |lua| lua.push_number(number.unwrap_or(f64::NAN)))
            }
            DataItem::List(count) => {
                let table = self.push_table(count)?;
                for index in 1..=count {
                    self.push_reply(data)?;
                    self.set_element(table, index as i32);
                }
                Ok(table)
            }
            item @ (DataItem::Map(count) | DataItem::Set(count)) => {
                let is_map = matches!(item, DataItem::Map(_));
                self.push_tagged(if is_map { "map" } else { "set" }, |lua| {
                    let table = lua.push_table(0)?;
                    (0..count).try_for_each(|_| {
                        lua.push_reply(data)?;
                        if is_map { lua.push_reply(data) } else { lua.push_boolean(true) }?;
                        lua.set(table)
                    })
                })
            }
        }
    }
}

/// Appends a line of this kind. Line breaks in the text become spaces.
pub(crate) fn write_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend(text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

/// Encodes Lua values as a reply.
pub(crate) struct ReplyWriter<'o> {
    pub(crate) out: &'o mut Vec<u8>,
    /// The client uses RESP3, so it accepts the types that [`EncodedResp`] lacks.
    pub(crate) version3: bool,
}

impl ReplyWriter<'_> {
    pub(crate) fn value(&mut self, lua: &mut Lua<'_>, slot: Slot, depth: usize) -> Fallible {
        lua.admit(self.out.len())?;
        let mut writer = DataWriter(self.out);
        match lua.type_of(slot) {
            Type::String => self.bytes(lua, lua.bytes(slot).unwrap_or_default())?,
            Type::Number => writer.integer(lua.number(slot).unwrap_or_default() as i64),
            Type::Boolean if lua.meter.exchange.version3.get() => writer.boolean(lua.is_true(slot)),
            Type::Boolean if lua.is_true(slot) => writer.integer(1),
            Type::Table if depth == DEPTH_MAX => writer.error("ERR reached lua stack limit"),
            Type::Table => {
                let top = lua.top();
                if !(lua.may_have_fields(slot) && self.tagged(lua, slot, depth + 1)?) {
                    self.list(lua, slot, depth + 1)?;
                }
                lua.pop(lua.top() - top);
            }
            _ => writer.null(),
        }
        Ok(())
    }

    fn bytes(&mut self, lua: &Lua<'_>, bytes: &[u8]) -> Fallible {
        DataWriter(self.out).begin_bytes(bytes.len());
        lua.append(self.out, bytes)?;
        lua.append(self.out, b"\r\n")
    }

    /// Writes a table as an array, up to its first nil.
    fn list(&mut self, lua: &mut Lua<'_>, table: Slot, depth: usize) -> Fallible {
        let mut count = 0;
        loop {
            let element = lua.push_element(table, count + 1)?;
            let is_there = lua.type_of(element) != Type::Nil;
            lua.pop(1);
            if !is_there {
                break;
            }
            count += 1;
        }
        DataWriter(self.out).list(count as usize);
        for index in 1..=count {
            let element = lua.push_element(table, index)?;
            self.value(lua, element, depth)?;
            lua.pop(1);
        }
        Ok(())
    }

    /// Writes a table with a type tag, such as `err` or `map`. Returns false if it has none.
    fn tagged(&mut self, lua: &mut Lua<'_>, table: Slot, depth: usize) -> Fallible<bool> {
        for name in ["err", "ok", "double", "big_number", "verbatim_string", "map", "set"] {
            let field = lua.push_field(table, name)?;
            let text = lua.bytes(field).unwrap_or_default();
            lua.spend(text.len())?;
            match (name, lua.type_of(field)) {
                ("err", Type::String) => write_line(self.out, b'-', text),
                ("ok", Type::String) => write_line(self.out, b'+', text),
                ("double", Type::Number) => {
                    let number = lua.number(field).unwrap_or_default();
                    DataWriter(self.out).double(&numbers::exact(number));
                }
                ("big_number", Type::String) => {
                    if !self.version3 {
                        DataWriter(self.out).begin_bytes(text.len());
                    }
                    let start = self.out.len();
                    write_line(self.out, b'(', text);
                    self.out.drain(start..start + usize::from(!self.version3));
                }
                ("verbatim_string", Type::Table) => self.verbatim(lua, field)?,
                ("map" | "set", Type::Table) => self.pairs(lua, field, name == "map", depth)?,
                _ => {
                    lua.pop(1);
                    continue;
                }
            }
            return Ok(true);
        }
        Ok(false)
    }

    fn verbatim(&mut self, lua: &mut Lua<'_>, table: Slot) -> Fallible {
        let (format, text) = (lua.push_field(table, "format")?, lua.push_field(table, "string")?);
        let text = lua.bytes(text).unwrap_or_default();
        if !self.version3 {
            return self.bytes(lua, text);
        }
        write_line(self.out, b'=', itoa::Buffer::new().format(text.len() + 4).as_bytes());
        self.out.extend(lua.bytes(format).unwrap_or_default().iter().chain(b"   ").take(3));
        [b":", text, b"\r\n"].into_iter().try_for_each(|part| lua.append(self.out, part))
    }

    /// Writes a table as a map, or its keys as a set.
    fn pairs(&mut self, lua: &mut Lua<'_>, table: Slot, is_map: bool, depth: usize) -> Fallible {
        let mut count = lua.count_pairs(table)?;
        if is_map {
            DataWriter(self.out).map(count)
        } else {
            DataWriter(self.out).set(count)
        }
        lua.for_each(table, |lua, key, value| {
            count -= 1;
            self.value(lua, key, depth)?;
            if is_map { self.value(lua, value, depth) } else { Ok(()) }
        })?;
        // The collector may have taken pairs out of a weak table meanwhile.
        (0..count << u8::from(is_map)).try_for_each(|_| lua.append(self.out, b"_\r\n"))
    }
}
