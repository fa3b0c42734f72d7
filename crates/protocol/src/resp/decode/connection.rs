//! Decodes connection commands such as HELLO, AUTH, SELECT, PING and CLIENT.

use super::invocation::{Invocation, wrong_number};
use super::login::HELLO_UNAUTHENTICATED;
use super::{Decoded, Mode, RespDecoder};
use crate::resp::encode::WRONG_PASSWORD;
use crate::resp::options::{Refusal, SYNTAX, integer, is_on, shown};
use crate::resp::{
    ChannelCommand, ClientAction, ClientFilter, RespCommand, RespQuery, introspection,
};
use crate::{ImmediateReply, Step};
use ringlane_types::call::{self, Arguments};
use ringlane_types::users::{Credentials, DEFAULT_USER};

impl<'b> Invocation<'b, '_> {
    /// Replies to COMMAND or one of its subcommands.
    fn about_commands(self) -> Decoded<'b> {
        let words = self.few_arguments()?;
        Ok(match self.command {
            RespCommand::CommandGetKeys => {
                let keys = introspection::keys_of(words)?;
                self.data(|reply| {
                    reply.list(keys.len());
                    keys.iter().for_each(|key| reply.bytes(key));
                })
            }
            RespCommand::CommandGetKeysAndFlags => {
                let keys = introspection::keys_with_flags(words)?;
                self.data(|reply| {
                    reply.list(keys.len());
                    for (key, flags) in keys {
                        reply.list(2);
                        reply.bytes(key);
                        reply.set(flags.len());
                        flags.iter().for_each(|flag| reply.word(flag));
                    }
                })
            }
            RespCommand::CommandList => {
                let commands = introspection::listed(words)?;
                self.data(|reply| {
                    reply.list(commands.len());
                    commands.iter().for_each(|command| introspection::name(*command, reply));
                })
            }
            command => self.data(|reply| introspection::describe(command, words, reply)),
        })
    }
}

impl RespDecoder {
    /// Handles a command of the category `connection`.
    pub(super) fn connection<'b>(&mut self, call: Invocation<'b, '_>) -> Decoded<'b> {
        use RespCommand::*;
        let Invocation { command, mut arguments, consumed, context, .. } = call;
        match command {
            Hello => self.hello(&call),
            Select => {
                let number = integer(arguments.next().ok_or(SYNTAX)?)?;
                let number = u64::try_from(number).ok();
                let database = number.and_then(|number| context.limits.database(number));
                self.database = database.ok_or("ERR DB index is out of range")?;
                Ok(call.word("OK"))
            }
            Auth => self.auth(&call),
            Quit => {
                self.mode = Mode::Closing;
                // Leaves one byte, so that the caller calls again and gets the close.
                let reply = ImmediateReply::Bytes(b"+OK\r\n");
                Ok(Step::Reply { consumed: consumed - 1, reply, skip: 0 })
            }
            // The engine resets: it knows whether the node requires a login by now, and a
            // subscriber may have to read its messages first.
            Reset => Ok(Invocation { version3: false, ..call }.channel(ChannelCommand::Forget)),
            ClientId | ClientInfo | ClientList | ClientKill | ClientGetName | ClientSetName
            | ClientSetInfo | ClientReply | ClientNoTouch | ClientNoEvict | ClientGetRedir
            | ClientTracking | ClientCaching | ClientTrackingInfo | ClientPause | ClientUnpause
            | ClientUnblock => self.client(call),
            // No reply depends on a capability, and unknown ones are ignored as in Valkey.
            ClientCapa => {
                if arguments.any(|it| it.eq_ignore_ascii_case(b"redirect")) {
                    self.about.get_or_insert_default().can_redirect = true;
                }
                Ok(call.word("OK"))
            }
            ClientMaintenance => self.choose_notifications(call),
            Ping if self.mode == Mode::Subscriptions => {
                let message = arguments.next().unwrap_or(b"");
                Ok(call.data(|reply| {
                    reply.list(2);
                    reply.bytes(b"pong");
                    reply.bytes(message);
                }))
            }
            Ping => match (arguments.next(), arguments.next()) {
                (None, _) => Ok(call.word("PONG")),
                (Some(_), None) => Ok(call.echo()),
                _ => Err(wrong_number(command)),
            },
            Echo => Ok(call.echo()),
            // Any node serves any key.
            Asking => Ok(call.word("OK")),
            ReadOnly | ReadWrite => {
                self.choose_consistency(command == ReadOnly);
                Ok(call.word("OK"))
            }
            Time => Ok(call.data(|reply| {
                reply.list(2);
                let millis = context.now.as_millis();
                reply.bytes((millis / 1000).to_string().as_bytes());
                reply.bytes((millis % 1000 * 1000).to_string().as_bytes());
            })),
            ClientHelp | CommandHelp => call.on_node(),
            Command
            | CommandCount
            | CommandDocs
            | CommandGetKeys
            | CommandGetKeysAndFlags
            | CommandInfo
            | CommandList => call.about_commands(),
            _ => unreachable!("{command:?} is not about the connection"),
        }
    }

    /// `HELLO [2|3 [AUTH user password] [SETNAME name]]`
    fn hello<'b>(&mut self, call: &Invocation<'b, '_>) -> Decoded<'b> {
        let mut words = call.arguments;
        let version3 = match words.next() {
            None => self.is_version3(),
            Some(version) => match integer(version) {
                Ok(2) => false,
                Ok(3) => true,
                Ok(_) => return Err("NOPROTO unsupported protocol version".into()),
                Err(_) => {
                    return Err("ERR Protocol version is not an integer or out of range".into());
                }
            },
        };
        let (mut name, mut credentials) = (None, None);
        while let Some(option) = words.next() {
            let refused =
                || Refusal::from(format!("ERR Syntax error in HELLO option '{}'", shown(option)));
            match &option.to_ascii_uppercase()[..] {
                b"AUTH" => {
                    let user = words.next().ok_or_else(refused)?;
                    let password = words.next().ok_or_else(refused)?;
                    let is_certified = self.about.as_ref().is_some_and(|it| it.is_certified);
                    if is_certified && user != DEFAULT_USER {
                        return Err(WRONG_PASSWORD.into());
                    }
                    credentials = (!is_certified).then_some(Credentials { user, password });
                }
                b"SETNAME" => {
                    name = Some(checked_name("Client", words.next().ok_or_else(refused)?)?)
                }
                _ => return Err(refused()),
            }
        }
        let call = Invocation { version3, ..*call };
        if let Some(credentials) = credentials {
            return Ok(call.log_in(credentials, name));
        }
        if self.is_unauthenticated() {
            return Err(HELLO_UNAUTHENTICATED.into());
        }
        self.greet(version3, name);
        Ok(call.ask(RespQuery::Hello))
    }

    /// `CLIENT subcommand ...`
    fn client<'b>(&mut self, mut call: Invocation<'b, '_>) -> Decoded<'b> {
        use RespCommand::*;
        let arguments = call.arguments;
        match call.command {
            ClientId => return Ok(call.ask(RespQuery::ClientId)),
            ClientInfo => return Ok(call.ask(RespQuery::ClientInfo)),
            ClientList => return clients(&call, ClientAction::List),
            ClientKill if arguments.count() == 1 => {
                return clients(&call, ClientAction::KillAddress);
            }
            ClientKill => return clients(&call, ClientAction::Kill),
            ClientGetName => {
                return Ok(call.data(|reply| match &self.about {
                    Some(about) if !about.name.is_empty() => reply.bytes(&about.name),
                    _ => reply.null(),
                }));
            }
            ClientReply => {
                if !self.choose_replies(call.argument()?)? {
                    let (consumed, reply) = (call.consumed, ImmediateReply::Silence);
                    return Ok(Step::Reply { consumed, reply, skip: 0 });
                }
            }
            ClientNoTouch => self.choose_traces(call.argument()?)?,
            ClientPause => return Ok(call.ask(pause(call.arguments)?)),
            ClientUnpause => {
                return Ok(call.ask(RespQuery::Pause { millis: 0, is_for_writes: false }));
            }
            ClientNoEvict => {
                self.about.get_or_insert_default().is_no_evict = is_on(call.argument()?)?
            }
            // valkey-go asks a sentinel for it too, which has no keys to track.
            ClientTracking if self.port_role() == super::port_role::PortRole::Sentinel => {}
            ClientTracking => return self.choose_tracking(call),
            ClientCaching => self.choose_caching(call.argument()?)?,
            ClientGetRedir => return Ok(call.data(|reply| reply.integer(self.redirect()))),
            ClientUnblock => return Ok(call.ask(unblock(call.arguments)?)),
            ClientTrackingInfo => return Ok(self.describe_tracking(&call)),
            ClientSetName => {
                let name = checked_name("Client", call.argument()?)?.to_vec();
                self.about.get_or_insert_default().name = name;
            }
            _ => self.set_library(call.argument()?, call.argument()?)?,
        }
        Ok(call.word("OK"))
    }

    /// `CLIENT SETINFO attribute value`
    fn set_library(&mut self, attribute: &[u8], value: &[u8]) -> Result<(), Refusal> {
        match &attribute.to_ascii_uppercase()[..] {
            b"LIB-NAME" => {
                self.about.get_or_insert_default().library =
                    checked_name("lib-name", value)?.to_vec();
            }
            b"LIB-VER" => {
                let version = checked_name("lib-ver", value)?.to_vec();
                self.about.get_or_insert_default().library_version = version;
            }
            _ => return Err(format!("ERR Unrecognized option '{}'", shown(attribute)).into()),
        }
        Ok(())
    }
}

/// `CLIENT LIST` and `CLIENT KILL`, once their arguments are known to be valid.
fn clients<'b>(call: &Invocation<'b, '_>, action: ClientAction) -> Decoded<'b> {
    let arguments = call.few_arguments()?;
    ClientFilter::read(action, arguments)?;
    Ok(call.ask(RespQuery::Clients(action, arguments)))
}

/// `id [TIMEOUT|ERROR]`
fn unblock<'b>(mut arguments: Arguments<'_>) -> Result<RespQuery<'b>, Refusal> {
    let id = integer(arguments.next().ok_or(SYNTAX)?)?;
    let reason = arguments.next().map(<[u8]>::to_ascii_uppercase);
    match (reason.as_deref(), arguments.next()) {
        (None | Some(b"TIMEOUT"), None) => Ok(RespQuery::Unblock { id, is_error: false }),
        (Some(b"ERROR"), None) => Ok(RespQuery::Unblock { id, is_error: true }),
        (_, None) => Err("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR".into()),
        _ => Err(SYNTAX),
    }
}

/// Whether `input` is CLIENT UNPAUSE, which must not itself wait for the pause to end.
pub fn ends_pause(input: &[u8]) -> bool {
    let forms: [&[u8]; 2] = [b"*2\r\n$6\r\nCLIENT\r\n$7\r\nUNPAUSE\r\n", b"CLIENT UNPAUSE\r\n"];
    forms.iter().any(|form| input.eq_ignore_ascii_case(form))
}

/// `millis [WRITE|ALL]`
fn pause<'b>(mut arguments: Arguments<'_>) -> Result<RespQuery<'b>, Refusal> {
    let millis = arguments.next().and_then(call::integer);
    let millis = millis.ok_or("ERR timeout is not an integer or out of range")?;
    let mode = arguments.next().map(<[u8]>::to_ascii_uppercase);
    let is_for_writes = match mode.as_deref() {
        _ if arguments.next().is_some() => return Err(SYNTAX),
        None | Some(b"ALL") => false,
        Some(b"WRITE") => true,
        _ => return Err("ERR CLIENT PAUSE mode must be WRITE or ALL".into()),
    };
    match millis {
        ..0 => Err("ERR timeout is negative".into()),
        _ => Ok(RespQuery::Pause { millis: millis.try_into().unwrap_or(u32::MAX), is_for_writes }),
    }
}

impl RespDecoder {
    /// Whether the command at the start of `input` has to wait during CLIENT PAUSE WRITE.
    pub fn is_paused_as_write(&self, input: &[u8]) -> bool {
        let name = match input {
            _ if self.keys.is_some() => return false,
            [b'*', ..] => input.split(|byte| *byte == b'\n').nth(2),
            _ => input.split(u8::is_ascii_whitespace).next(),
        };
        match name.and_then(|name| RespCommand::named(name.trim_ascii_end())) {
            Some(RespCommand::Exec | RespCommand::Publish | RespCommand::SPublish) => true,
            Some(_) if self.collected_count().is_some() => false,
            Some(command) => command.may_write(),
            None => false,
        }
    }
}

/// Longest name of a connection or library, in bytes: it is kept for as long as the connection lasts.
const NAME_BYTES_MAX: usize = 250;

/// Validates a client name, library name or library version.
fn checked_name<'b>(what: &str, name: &'b [u8]) -> Result<&'b [u8], Refusal> {
    // Redis' wording.
    let whose = if what == "Client" { "Client names" } else { what };
    if name.len() > NAME_BYTES_MAX {
        Err(format!("ERR {whose} have at most {NAME_BYTES_MAX} bytes.").into())
    } else if name.iter().all(|byte| (b'!'..=b'~').contains(byte)) {
        Ok(name)
    } else {
        Err(format!("ERR {whose} cannot contain spaces, newlines or special characters.").into())
    }
}
