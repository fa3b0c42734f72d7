//! Tests the Redis command table: lookup by name, and the consistency of keys and permissions.
use super::*;
use crate::resp::flags;

#[test]
fn each_command_finds_its_own_row_by_its_name_in_any_case() {
    for (command, row) in RespCommand::ALL.iter().zip(RESP_COMMANDS) {
        let name = row.command.name.to_lowercase();
        let (above, own) = name.split_once('|').unwrap_or((&name, ""));
        assert!(above.len() <= NAME_BYTES_MAX, "{name}");
        let found = RespCommand::named(above.as_bytes()).expect(above);
        let found =
            if own.is_empty() { found } else { found.subcommand(own.as_bytes()).expect(own) };
        assert_eq!((found, found.spec()), (*command, row));
        assert_eq!(found.has(flags::SUBCOMMANDS), found.subcommands().count() > 0, "{name}");
    }
    assert_eq!(RespCommand::named(b"CLIENT|ID"), None, "it takes two words");
    assert_eq!(RespCommand::Client.subcommand(b"COUNT"), None);
    assert_eq!(RespCommand::named(b"A_NAME_LONGER_THAN_ANY"), None);
    assert_eq!(RespCommand::named(b""), None);
}

#[test]
fn who_may_use_a_command_with_subcommands_may_not_use_all_of_them() {
    let allows =
        |command: RespCommand, categories| command.spec().command.categories.contain(categories);
    for (harmless, harmful) in [
        (RespCommand::ClientSetName, RespCommand::ClientKill),
        (RespCommand::ClientInfo, RespCommand::ClientList),
        (RespCommand::CommandInfo, RespCommand::ConfigGet),
    ] {
        assert!(!allows(harmless, Categories::DANGEROUS) && allows(harmful, ADMIN));
    }
    for above in RespCommand::ALL.iter().filter(|command| command.has(flags::SUBCOMMANDS)) {
        assert!(!allows(*above, Categories::ADMIN), "{above:?} does nothing by itself");
    }
}

#[test]
fn keys_and_access_belong_together() {
    for row in RESP_COMMANDS {
        let spec = &row.command;
        assert_eq!(spec.keys != Keys::NONE, spec.access != Access::None, "{}", spec.name);
        // The reply to a publish command is gathered from several cores.
        let gathers = spec.gather != Gather::Each && !spec.categories.contain(PUBSUB);
        // RM finds its keys by itself.
        assert_eq!(spec.keys.are_many() || spec.name == "RM", gathers, "{}", spec.name);
        if let Some(function) = row.function {
            assert_eq!((spec.keys.first, spec.access), (1, function.access()), "{}", spec.name);
        }
    }
}
