//! Looks up a command name in the tables of all protocols, for ACL rules.

use crate::MEMCACHED_COMMANDS;
use crate::compact::OPCODES;
use crate::resp::RESP_COMMANDS;

/// Whether any protocol has a command of this name, ignoring case.
pub fn is_command(name: &str) -> bool {
    let compact = OPCODES.iter().map(|spec| &spec.command);
    let resp = RESP_COMMANDS.iter().map(|spec| &spec.command);
    resp.chain(MEMCACHED_COMMANDS).chain(compact).any(|spec| spec.name.eq_ignore_ascii_case(name))
}
