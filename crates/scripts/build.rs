//! Builds Lua 5.1 from the source in `lua-src`, with `src/lua/metering.h` as the user header
//! (`LUA_USER_H`).
//!
//! `lua-src` takes extra flags only from the environment. Changing a process's own environment is
//! unsafe, so the build script runs itself again with the flags set.

use std::env;
use std::io::{self, Write};
use std::process::{Command, ExitCode};

const FLAG: &str = "-DLUA_USER_H=<metering.h>";

fn main() -> io::Result<ExitCode> {
    let flags = env::var("CFLAGS").unwrap_or_default();
    if flags.ends_with(FLAG) {
        lua_src::Build::new().opt_level("3").build(lua_src::Lua51).print_cargo_metadata();
        return Ok(ExitCode::SUCCESS);
    }
    writeln!(io::stdout(), "cargo::rerun-if-changed=src/lua/metering.h")?;
    // Some toolchains find the headers of the system by `CPATH`.
    let mut headers = env::current_dir()?.join("src/lua").into_os_string();
    if let Some(others) = env::var_os("CPATH").filter(|others| !others.is_empty()) {
        headers.push(":");
        headers.push(others);
    }
    let status = Command::new(env::current_exe()?)
        .env("CFLAGS", format!("{flags} {FLAG}"))
        .env("CPATH", headers)
        .status()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
