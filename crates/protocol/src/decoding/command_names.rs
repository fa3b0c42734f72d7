//! Looks up a command name in the tables of all protocols, for ACL rules.

use crate::MEMCACHED_COMMANDS;
use crate::compact::OPCODES;
use crate::resp::RESP_COMMANDS;

/// Commands of Redis and Valkey that a node lacks. Existing ACLs name them, mostly to deny them.
const ABSENT: &str = "client|import-source cluster|addslots cluster|addslotsrange \
    cluster|bumpepoch cluster|cancelslotmigrations cluster|delslots cluster|delslotsrange \
    cluster|failover cluster|flushslot cluster|flushslots cluster|forget cluster|getslotmigrations \
    cluster|links cluster|meet cluster|migrateslots cluster|replicas cluster|replicate cluster|reset \
    cluster|saveconfig cluster|set-config-epoch cluster|setslot cluster|slaves cluster|slot-stats \
    cluster|syncslots debug failover latency|graph migrate module|load module|loadex \
    module|unload pfdebug pfselftest script|debug";

/// Whether an ACL rule may name this command, ignoring case: any protocol has it, or Redis does.
pub fn is_command(name: &str) -> bool {
    let compact = OPCODES.iter().map(|spec| &spec.command);
    let resp = RESP_COMMANDS.iter().map(|spec| &spec.command);
    // The subcommands of an absent command are unknown.
    let parent = name.split_once('|').map_or(name, |(parent, _)| parent);
    resp.chain(MEMCACHED_COMMANDS).chain(compact).any(|spec| spec.name.eq_ignore_ascii_case(name))
        || ABSENT
            .split(' ')
            .any(|absent| [name, parent].iter().any(|it| absent.eq_ignore_ascii_case(it)))
}
