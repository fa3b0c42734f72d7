//! Decodes the Pub/Sub commands: SUBSCRIBE, UNSUBSCRIBE, PUBLISH, PUBSUB and their variants.
//!
//! A command with several channel names yields one step per name, like a multi-key command.

use super::invocation::Invocation;
use super::{Decoded, RespDecoder};
use crate::Step;
use crate::resp::options::Refusal;
use crate::resp::{ChannelCommand, ChannelQuery, RespCommand, RespQuery};
use ringlane_types::channel::ChannelKind;

impl RespCommand {
    /// The kind of channel that this command subscribes to or unsubscribes from.
    pub(super) fn subscribes_to(self) -> Option<ChannelKind> {
        use RespCommand::*;
        match self {
            Subscribe | Unsubscribe => Some(ChannelKind::Channel),
            PSubscribe | PUnsubscribe => Some(ChannelKind::Pattern),
            SSubscribe | SUnsubscribe => Some(ChannelKind::Shard),
            _ => None,
        }
    }

    /// The operation for one channel name, if this command subscribes or unsubscribes.
    pub(super) fn on_channel(self, name: &[u8]) -> Option<ChannelCommand<'_>> {
        use RespCommand::*;
        let kind = self.subscribes_to()?;
        Some(match self {
            Subscribe | PSubscribe | SSubscribe => ChannelCommand::Subscribe(kind, name),
            _ => ChannelCommand::Unsubscribe(kind, name),
        })
    }
}

/// The error for a subscriber that uses another command.
pub(super) fn only_for_subscribers(command: RespCommand) -> Refusal {
    let name = command.spec().command.name.to_lowercase();
    format!(
        "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
         are allowed in this context"
    )
    .into()
}

impl RespDecoder {
    /// Handles a command of the category `pubsub`.
    pub(super) fn channels<'b>(
        &mut self,
        mut call: Invocation<'b, '_>,
        input: &'b [u8],
    ) -> Decoded<'b> {
        let command = call.command;
        if let Some(kind) = command.subscribes_to() {
            if call.arguments.0.is_empty() {
                return Ok(call.channel(ChannelCommand::UnsubscribeAll(kind)));
            }
            // Each name is a step that may have to be undone, which needs `About::before`.
            self.about.get_or_insert_default();
            self.save_for_undo();
            return self.first_key(&call, input);
        }
        let kind = match command {
            RespCommand::Publish => ChannelKind::Channel,
            RespCommand::SPublish => ChannelKind::Shard,
            _ => return call.describe_channels(),
        };
        let (channel, message) = (call.argument()?, call.argument()?);
        Ok(call.channel(ChannelCommand::Publish { kind, channel, message }))
    }
}

impl<'b> Invocation<'b, '_> {
    pub(super) fn channel(&self, command: ChannelCommand<'b>) -> Step<'b> {
        Step::Channel { consumed: self.consumed, command, reply_context: self.reply_context() }
    }

    /// `PUBSUB subcommand ...`
    fn describe_channels(self) -> Decoded<'b> {
        use RespCommand::*;
        let mut arguments = self.arguments;
        let pattern = arguments.next();
        let is_one = arguments.next().is_none();
        let names = self.arguments;
        let query = match self.command {
            PubSubChannels if is_one => ChannelQuery::Names(ChannelKind::Channel, pattern),
            PubSubShardChannels if is_one => ChannelQuery::Names(ChannelKind::Shard, pattern),
            PubSubNumSub => ChannelQuery::Subscribers(ChannelKind::Channel, names),
            PubSubShardNumSub => ChannelQuery::Subscribers(ChannelKind::Shard, names),
            PubSubNumPat => ChannelQuery::PatternCount,
            _ => {
                let name = self.command.spec().command.name.trim_start_matches("PUBSUB|");
                return Err(format!(
                    "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB \
                     HELP."
                )
                .into());
            }
        };
        Ok(self.ask(RespQuery::Channels(query)))
    }
}
