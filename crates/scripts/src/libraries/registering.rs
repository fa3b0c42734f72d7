//! `redis.register_function`, with which a function library registers its functions.

use super::server::fail;
use super::{Functions, kept};
use crate::code::{BAD_NAME, Flags, FunctionFacts, is_name};
use crate::lua::{Fallible, Lua, Slot, Type};

pub(super) const FUNCTIONS: Functions = &[("register_function", register)];

/// Maximum functions in a library.
const FUNCTIONS_MAX: usize = 1024;
/// Longest description of a function, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 1024;

/// The options of `register_function`: name, type, and the error for a value of another type.
const OPTIONS: [(&str, Type, &str); 4] = [
    (
        "function_name",
        Type::String,
        "function_name argument given to server.register_function must be a string",
    ),
    (
        "callback",
        Type::Function,
        "callback argument given to server.register_function must be a function",
    ),
    (
        "description",
        Type::String,
        "description argument given to server.register_function must be a string",
    ),
    (
        "flags",
        Type::Table,
        "flags argument to server.register_function must be a table representing function flags",
    ),
];

fn register(lua: &mut Lua<'_>) -> Fallible<Slot> {
    if !lua.meter.exchange.is_registering.get() {
        return fail(lua, "server.register_function can only be called on FUNCTION LOAD command");
    }
    let (name, callback, description, flags) = match (
        lua.arguments(),
        lua.type_of(1),
        lua.type_of(2),
    ) {
        (1, Type::Table, _) => options(lua)?,
        (1, ..) => {
            return fail(
                lua,
                "calling server.register_function with a single argument is only applicable to Lua table (representing named arguments).",
            );
        }
        (2, Type::String, Type::Function) => (1, 2, None, Flags::default()),
        (2, Type::String, _) => {
            return fail(lua, "second argument to server.register_function must be a function");
        }
        (2, ..) => return fail(lua, "first argument to server.register_function must be a string"),
        _ => return fail(lua, "wrong number of arguments to server.register_function"),
    };
    let Some(name) = lua.bytes(name).filter(|name| is_name(name)) else {
        return fail(lua, BAD_NAME);
    };
    let name = String::from_utf8_lossy(name).into_owned();
    let mut functions = lua.meter.exchange.registered.take();
    let number = functions.len() + 1;
    let refusal = if functions.iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
        Some("Function already exists in the library")
    } else if number > FUNCTIONS_MAX {
        Some("a library has at most 1024 functions")
    } else if description.as_ref().is_some_and(|text| text.len() > DESCRIPTION_BYTES_MAX) {
        Some("a description has at most 1024 bytes")
    } else {
        functions.push(FunctionFacts { name, description, flags });
        None
    };
    lua.meter.exchange.registered.set(functions);
    if let Some(refusal) = refusal {
        return fail(lua, refusal);
    }
    lua.spend(number)?;
    let registered = lua.push_kept(kept::REGISTERED)?;
    lua.push_copy(callback)?;
    lua.set_element(registered, number as i32);
    Ok(0)
}

/// Parses the options table. Returns the slots of name and callback, the description and the flags.
fn options(lua: &mut Lua<'_>) -> Fallible<(Slot, Slot, Option<Vec<u8>>, Flags)> {
    let (name, mut known) = (lua.top() + 1, 0);
    for (option, kind, refusal) in OPTIONS {
        let slot = lua.push_field(1, option)?;
        match lua.type_of(slot) {
            Type::Nil => {}
            given if given == kind => known += 1,
            _ => return fail(lua, refusal),
        }
    }
    let (callback, description, names) = (name + 1, name + 2, name + 3);
    if lua.count_pairs(1)? > known {
        return fail(lua, "unknown argument given to server.register_function");
    } else if !lua.is_true(name) {
        return fail(lua, "server.register_function must get a function name argument");
    } else if !lua.is_true(callback) {
        return fail(lua, "server.register_function must get a callback argument");
    }
    let mut flags = Some(Flags::default());
    if lua.is_true(names) {
        lua.for_each(names, |lua, _, flag| {
            flags = flags.zip(lua.bytes(flag)).and_then(|(flags, name)| flags.with(name));
            Ok(())
        })?;
    }
    let Some(flags) = flags else { return fail(lua, "unknown flag given") };
    Ok((name, callback, lua.bytes(description).map(<[u8]>::to_vec), flags))
}
