//! Checks that every command of a real Redis is either implemented or listed as missing.

use ringlane_harness::reference;
use ringlane_harness::resp::command;
use ringlane_protocol::resp::RespCommand;

/// Each line is a reason, a colon and the names. The documentation's table is made from it.
const MISSING: &str = include_str!("../data/redis_missing_commands.txt");

#[test]
fn no_command_of_redis_is_left_out() {
    let Some(redis) = reference::redis(&[]) else { return };
    let lists = MISSING.lines().map(|line| line.rsplit_once(": ").expect("a reason and names").1);
    let missing: Vec<&str> = lists.flat_map(|names| names.split(' ')).collect();
    let mut client = redis.connect();
    client.send(&command(&["COMMAND", "LIST"]));
    let count: usize = client.line()[1..].parse().expect("the length of the list");
    let lines = std::iter::repeat_with(|| client.line());
    for name in lines.skip(1).step_by(2).take(count).filter(|name| !name.contains('|')) {
        let is_missing = missing.iter().any(|other| other.eq_ignore_ascii_case(&name));
        assert!(
            is_missing || RespCommand::named(name.as_bytes()).is_some(),
            "{name} is neither implemented nor listed as missing"
        );
    }
}
