//! The libraries that are available to Lua scripts.
//!
//! `sandbox.lua` keeps the harmless parts of Lua's standard libraries. The rest is implemented
//! here, in safe Rust that counts its steps, so that a script's limits apply inside library calls
//! too.

mod arguments;
mod basics;
mod bits;
mod json;
mod json_decoding;
mod message_pack;
mod patterns;
mod registering;
mod server;
mod strings;
mod structs;

use crate::lua::{Fallible, Lua, Native};

/// Indices in the Lua registry, which scripts cannot reach.
pub(crate) mod kept {
    /// The real table of globals, behind its read-only proxy.
    pub(crate) const GLOBALS: i32 = 1;
    /// Maps each sealed table (a read-only proxy) to its real table.
    pub(crate) const CONTENTS: i32 = 2;
    /// A function that looks up a key, respecting metatables.
    pub(crate) const INDEX: i32 = 3;
    /// A function that switches between the globals for loading a library and the normal globals.
    pub(crate) const SET_LOADING: i32 = 4;
    /// The error handler.
    pub(crate) const HANDLER: i32 = 5;
    /// Compiled code by its `Code::number`: a script, or the list of a library's functions.
    pub(crate) const COMPILED: i32 = 6;
    /// The functions of the library that is being loaded.
    pub(crate) const REGISTERED: i32 = 7;
    /// The names of the globals `KEYS` and `ARGV`.
    pub(crate) const KEYS: i32 = 8;
    pub(crate) const ARGV: i32 = 9;
}

type Functions = &'static [(&'static str, Native)];

const LIBRARIES: [(&str, Functions); 11] = [
    ("base", basics::BASE),
    ("table", basics::TABLE),
    ("math", basics::MATH),
    ("os", basics::OS),
    ("string", strings::FUNCTIONS),
    ("bit", bits::FUNCTIONS),
    ("cjson", json::FUNCTIONS),
    ("cmsgpack", message_pack::FUNCTIONS),
    ("struct", structs::FUNCTIONS),
    ("redis", server::FUNCTIONS),
    ("loading", registering::FUNCTIONS),
];

/// Sets up the sandbox in an empty Lua state.
pub(crate) fn install(lua: &mut Lua<'_>) -> Fallible {
    lua.compile(include_bytes!("sandbox.lua"), c"=sandbox")?;
    lua.open_libraries()?;
    let natives = lua.push_table(0)?;
    for (name, functions) in LIBRARIES {
        lua.set_field(natives, name, |lua| {
            let table = lua.push_table(0)?;
            functions.iter().try_for_each(|&(name, function)| {
                lua.set_field(table, name, |lua| lua.push_native(function))
            })
        })?;
    }
    lua.push_null()?;
    lua.call(3, 1, None)?;
    let made = lua.top();
    for place in kept::GLOBALS..=kept::SET_LOADING {
        lua.push_element(made, place)?;
        lua.keep(place);
    }
    lua.push_field(made, "sealed")?;
    lua.set_globals();
    lua.push_native(server::record_line)?;
    lua.keep(kept::HANDLER);
    lua.push_table(0)?;
    lua.keep(kept::COMPILED);
    for (place, name) in [(kept::KEYS, b"KEYS"), (kept::ARGV, b"ARGV")] {
        lua.push_bytes(name)?;
        lua.keep(place);
    }
    Ok(())
}
