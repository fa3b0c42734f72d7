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

/// Where a state keeps what scripts cannot reach.
pub(crate) mod kept {
    /// The table of globals behind its seal.
    pub(crate) const GLOBALS: i32 = 1;
    /// What is behind each sealed table.
    pub(crate) const CONTENTS: i32 = 2;
    /// A function that looks up a key with regard to metatables.
    pub(crate) const INDEX: i32 = 3;
    /// A function that changes between the globals of libraries that are loaded and those of all else.
    pub(crate) const SET_LOADING: i32 = 4;
    /// The handler of errors.
    pub(crate) const HANDLER: i32 = 5;
    /// By the number of their code: scripts, and the functions of libraries by name.
    pub(crate) const COMPILED: i32 = 6;
    /// The functions of the library that is being loaded.
    pub(crate) const REGISTERED: i32 = 7;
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

/// Makes a sandbox of an empty state.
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
    Ok(())
}
