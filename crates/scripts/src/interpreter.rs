//! The main loop of a Lua interpreter, on its own stack (a fiber): compiles and runs one script
//! after another, and reuses the Lua state as long as that state stays small.

use ringlane_types::call::Arguments;

use crate::code::{Code, Heading};
use crate::exchange::{Event, Job, Task};
use crate::libraries::{self, kept};
use crate::lua::{Fallible, Halt, Lua, Meter, OwnedState, Raised, Slot, Type};
use crate::replies::{ReplyWriter, write_line};

/// Garbage that may remain for the next script, in addition to an amount equal to the live bytes.
const GARBAGE_BYTES: usize = 1 << 20;
/// A state is discarded if its compiled code and libraries exceed the memory limit divided by this.
const KEPT_SHARE: usize = 4;
/// Longest text of an error.
const ERROR_BYTES_MAX: usize = 4096;

pub(crate) const MUCH_MEMORY: &[u8] =
    b"-ERR the script needs more memory than --script-memory allows\r\n";
pub(crate) const MANY_INSTRUCTIONS: &[u8] =
    b"-ERR the script has done more than --script-instructions allows\r\n";

/// Runs jobs until the fiber is dismissed.
pub(crate) fn serve(meter: &Meter) {
    let mut state = None;
    // The live bytes after the last garbage collection.
    let mut kept_bytes = 0;
    while meter.halted() != Some(Halt::Dismissed) {
        let job = meter.exchange.job.take().expect("it is resumed with one");
        meter.exchange.reset();
        let is_new = state.is_none();
        let is_sound = state.get_or_insert_with(|| OwnedState::new(meter)).enter(|lua| {
            let is_ready = !is_new || libraries::install(lua).is_ok();
            is_ready && work(lua, &job).is_ok()
        });
        if !is_sound {
            // If the owner interrupted the script, the owner replaces this error with its own.
            let text = match meter.halted() {
                Some(Halt::Instructions) => MANY_INSTRUCTIONS,
                _ => MUCH_MEMORY,
            };
            meter.exchange.buffer.set(text.to_vec());
        } else if is_new {
            kept_bytes = meter.bytes();
        }
        if is_sound && meter.bytes() > 2 * kept_bytes + GARBAGE_BYTES {
            let collect =
                |lua: &mut Lua<'_>| forget_arguments(lua).and_then(|()| lua.collect_all());
            let _ = state.as_mut().map(|state| state.enter(collect));
            kept_bytes = meter.bytes();
        }
        if !is_sound || kept_bytes > meter.bytes_max() / KEPT_SHARE {
            (state, kept_bytes) = (None, 0);
        }
        drop(job);
        meter.suspend(Event::Done);
    }
}

/// Runs a job and leaves the reply in the buffer. Fails if the job is halted.
fn work(lua: &mut Lua<'_>, Job { code, task }: &Job) -> Fallible {
    // A script replaces them, but a function may run for another user.
    if code.is_library() {
        forget_arguments(lua)?;
    }
    let handler = lua.push_kept(kept::HANDLER)?;
    let compiled = match push_compiled(lua, code) {
        Ok(compiled) => compiled,
        Err((_, Raised::Halted)) => return Err(Raised::Halted),
        Err((doing, _)) => return reply_error(lua, doing, ""),
    };
    let Task::Run { function, keys, version3 } = *task else {
        lua.meter.exchange.buffer.set(b"+OK\r\n".to_vec());
        return Ok(());
    };
    let globals = lua.push_kept(kept::GLOBALS)?;
    match function {
        Some(number) => lua.push_element(compiled, number as i32 + 1)?,
        None => lua.push_copy(compiled)?,
    };
    let buffer = lua.meter.exchange.buffer.take();
    let mut words = Arguments(&buffer);
    for (name, count) in [(kept::KEYS, keys), (kept::ARGV, usize::MAX)] {
        if function.is_some() {
            push_words(lua, &mut words, count)?;
        } else {
            lua.push_kept(name)?;
            push_words(lua, &mut words, count)?;
            lua.set(globals)?;
        }
    }
    lua.meter.exchange.buffer.set(buffer);
    match lua.call(if function.is_some() { 2 } else { 0 }, 1, Some(handler)) {
        Ok(()) => {
            let mut out = lua.meter.exchange.buffer.take();
            out.clear();
            ReplyWriter { out: &mut out, version3 }.value(lua, lua.top(), 0)?;
            lua.meter.exchange.buffer.set(out);
        }
        Err(Raised::Value) => {
            let place = lua.meter.exchange.line.get().map(|line| {
                let (name, chunk) =
                    (code.name().escape_ascii(), code.chunk_name().to_string_lossy());
                format!(" script: {name}, on {chunk}:{line}.")
            });
            reply_error(lua, "", &place.unwrap_or_default())?;
        }
        Err(other) => return Err(other),
    }
    Ok(())
}

/// Clears the `KEYS` and `ARGV` that the last script has left.
fn forget_arguments(lua: &mut Lua<'_>) -> Fallible {
    let globals = lua.push_kept(kept::GLOBALS)?;
    for name in [kept::KEYS, kept::ARGV] {
        lua.push_kept(name)?;
        lua.push_nil()?;
        lua.set(globals)?;
    }
    Ok(())
}

/// Pushes a list of the next `count` words.
fn push_words(lua: &mut Lua<'_>, words: &mut Arguments<'_>, count: usize) -> Fallible {
    let table = lua.push_table({ *words }.take(count.min(64)).count())?;
    for (index, word) in (1..).zip(words.take(count)) {
        lua.push_bytes(word)?;
        lua.set_element(table, index);
    }
    Ok(())
}

/// Pushes a compiled script, or a library's functions. An error carries a prefix for its message.
fn push_compiled(lua: &mut Lua<'_>, code: &Code) -> Result<Slot, (&'static str, Raised)> {
    let halted = |_| ("", Raised::Halted);
    let all = lua.push_kept(kept::COMPILED).map_err(halted)?;
    lua.push_number(code.number as f64).map_err(halted)?;
    let found = lua.look_up(all);
    if lua.is_true(found) {
        return Ok(found);
    }
    let compiling = match code.heading {
        Heading::Script { .. } => "ERR Error compiling script (new function): ",
        Heading::Library { .. } => "ERR Error compiling function: ",
    };
    lua.compile(code.source(), code.chunk_name()).map_err(|raised| (compiling, raised))?;
    if code.is_library() {
        register(lua).map_err(|raised| ("ERR Error registering functions: ", raised))?;
    }
    let compiled = lua.top();
    lua.push_number(code.number as f64).map_err(halted)?;
    lua.push_copy(compiled).map_err(halted)?;
    lua.set(all).map_err(halted)?;
    Ok(compiled)
}

/// Runs the library at the top of the stack, and pushes the list of its functions.
fn register(lua: &mut Lua<'_>) -> Fallible {
    let (library, exchange) = (lua.top(), &lua.meter.exchange);
    let set_loading = |lua: &mut Lua<'_>, is_loading| {
        exchange.is_registering.set(is_loading);
        lua.push_kept(kept::SET_LOADING)?;
        lua.push_boolean(is_loading)?;
        lua.call(1, 0, None)
    };
    exchange.registered.take();
    lua.push_table(0)?;
    lua.keep(kept::REGISTERED);
    set_loading(lua, true)?;
    lua.push_copy(library)?;
    let outcome = lua.call(0, 0, None);
    set_loading(lua, false)?;
    outcome?;
    lua.push_kept(kept::REGISTERED).map(drop)
}

/// Replies with the error at the top of the stack, between `before` and `after`.
fn reply_error(lua: &mut Lua<'_>, before: &str, after: &str) -> Fallible {
    let is_table = lua.type_of(lua.top()) == Type::Table;
    if is_table {
        lua.push_field(lua.top(), "err")?;
    }
    let (before, text) = match lua.printed(lua.top()) {
        Some(text) if is_table || !before.is_empty() => (before, text),
        Some(text) => ("ERR ", text),
        None => ("ERR ", b"unknown error".into()),
    };
    let text = [before.as_bytes(), &text[..text.len().min(ERROR_BYTES_MAX)], after.as_bytes()];
    let mut out = Vec::new();
    write_line(&mut out, b'-', &text.concat());
    lua.meter.exchange.buffer.set(out);
    Ok(())
}
