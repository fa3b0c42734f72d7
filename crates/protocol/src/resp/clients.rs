//! Parses the filters that select clients for CLIENT LIST and CLIENT KILL.

use super::ClientAction;
use super::options::{Refusal, SYNTAX, integer, shown};
use ringlane_types::call::Arguments;

/// A kind of client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// An ordinary client.
    Normal,
    /// A client with subscriptions.
    PubSub,
    /// A master or replica. Matches no client.
    Server,
}

/// Selects the clients that match all of the given conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFilter {
    /// The client ids to match; any if empty.
    pub ids: Vec<i64>,
    /// The name of the user.
    pub user: Option<Vec<u8>>,
    /// The client type.
    pub kind: Option<ClientKind>,
    /// The client's remote address.
    pub address: Option<Vec<u8>>,
    /// The local address that the client connected to.
    pub listen_address: Option<Vec<u8>>,
    /// SKIPME: excludes the calling client.
    pub skips_requester: bool,
    /// Connected for at least this many seconds.
    pub age_seconds_min: u64,
}

impl ClientFilter {
    /// Parses the arguments of LIST or KILL: `[ID number...] [TYPE kind] [USER name]`
    /// `[ADDR address] [LADDR address] [SKIPME yes|no] [MAXAGE seconds]`, or KILL's single address.
    pub fn read(action: ClientAction, arguments: Arguments<'_>) -> Result<Self, Refusal> {
        let mut words = arguments.peekable();
        if action == ClientAction::KillAddress {
            let address = words.next().map(<[u8]>::to_vec);
            return Ok(Self { address, ..Self::default() });
        }
        let mut filter = Self { skips_requester: action == ClientAction::Kill, ..Self::default() };
        while let Some(option) = words.next() {
            let value = words.next().ok_or(SYNTAX)?;
            match &option.to_ascii_uppercase()[..] {
                b"ID" => {
                    filter.ids.push(client_id(action, value)?);
                    while let Some(id) =
                        words.next_if(|word| word.first().is_some_and(u8::is_ascii_digit))
                    {
                        filter.ids.push(client_id(action, id)?);
                    }
                }
                b"TYPE" => filter.kind = Some(kind(value)?),
                b"USER" => filter.user = Some(value.to_vec()),
                b"ADDR" => filter.address = Some(value.to_vec()),
                b"LADDR" => filter.listen_address = Some(value.to_vec()),
                b"SKIPME" => {
                    filter.skips_requester = match &value.to_ascii_lowercase()[..] {
                        b"yes" => true,
                        b"no" => false,
                        _ => return Err(SYNTAX),
                    };
                }
                b"MAXAGE" => {
                    let seconds =
                        integer(value).ok().and_then(|seconds| u64::try_from(seconds).ok());
                    let seconds = seconds.filter(|seconds| *seconds > 0);
                    filter.age_seconds_min =
                        seconds.ok_or("ERR maxage should be greater than 0")?;
                }
                _ => return Err(SYNTAX),
            }
        }
        Ok(filter)
    }
}

fn client_id(action: ClientAction, text: &[u8]) -> Result<i64, Refusal> {
    let id = integer(text).ok().filter(|id| *id > 0);
    id.ok_or(match action {
        ClientAction::List => "ERR Invalid client ID".into(),
        _ => "ERR client-id should be greater than 0".into(),
    })
}

fn kind(name: &[u8]) -> Result<ClientKind, Refusal> {
    match &name.to_ascii_lowercase()[..] {
        b"normal" => Ok(ClientKind::Normal),
        b"pubsub" => Ok(ClientKind::PubSub),
        b"master" | b"replica" | b"slave" => Ok(ClientKind::Server),
        _ => Err(format!("ERR Unknown client type '{}'", shown(name)).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(action: ClientAction, text: &str) -> Result<ClientFilter, Refusal> {
        let mut list = Vec::new();
        text.split_whitespace().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        ClientFilter::read(action, Arguments(&list))
    }

    #[test]
    fn all_that_is_given_must_hold() {
        let filter =
            read(ClientAction::List, "id 1 2 type PubSub USER default MAXAGE 5 skipme yes");
        let expected = ClientFilter {
            ids: vec![1, 2],
            user: Some(b"default".into()),
            kind: Some(ClientKind::PubSub),
            skips_requester: true,
            age_seconds_min: 5,
            ..ClientFilter::default()
        };
        assert_eq!(filter, Ok(expected));
        let filter = read(ClientAction::Kill, "ADDR 1.2.3.4:5 LADDR [::1]:6").expect("valid");
        assert_eq!(filter.address.as_deref(), Some(&b"1.2.3.4:5"[..]));
        assert_eq!(filter.listen_address.as_deref(), Some(&b"[::1]:6"[..]));
        assert!(filter.skips_requester, "unless it says otherwise");
        assert!(!read(ClientAction::KillAddress, "1.2.3.4:5").expect("valid").skips_requester);
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        for text in ["ID", "ID 0", "ID x", "TYPE what", "SKIPME maybe", "MAXAGE 0", "NAME x"] {
            assert!(read(ClientAction::List, text).is_err(), "{text}");
        }
    }
}
