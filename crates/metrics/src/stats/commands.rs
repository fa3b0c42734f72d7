//! `stats commands`: calls, failures and time of each command, by protocol. A Ringlane extension;
//! memcached has no such topic.

use super::{Emit, Snapshot};

/// Renders every command that has been called or rejected, and the errors that were returned.
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    let commands = snapshot.commands();
    for command in commands.commands() {
        let name = format!("{}:{}", command.protocol, command.name.to_lowercase());
        emit(format_args!("{name}:calls"), format_args!("{}", command.calls));
        emit(format_args!("{name}:rejected"), format_args!("{}", command.rejected));
        emit(format_args!("{name}:failed"), format_args!("{}", command.failed));
        emit(format_args!("{name}:us"), format_args!("{:.0}", command.micros));
    }
    for (code, count) in commands.errors() {
        emit(format_args!("error:{code}"), format_args!("{count}"));
    }
}
