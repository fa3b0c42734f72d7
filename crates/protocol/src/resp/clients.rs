//! Parses the filters that select clients for CLIENT LIST and CLIENT KILL.

use super::ClientAction;
use super::options::{Refusal, SYNTAX, integer, shown};
use ringlane_types::call::Arguments;
use ringlane_types::key::Database;

/// Valkey's flags, of which some, such as that of a replica, match no client. `d` is missing, because
/// only EXEC finds out that a watched key has changed.
const FLAGS: &[u8] = b"OSMPxbtRBcuAUreTIiEN";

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
    /// Silent for at least this many seconds.
    pub idle_seconds_min: u64,
    /// The connection's name.
    pub name: Option<Vec<u8>>,
    /// The name of the client library.
    pub library: Option<Vec<u8>>,
    /// The version of the client library.
    pub library_version: Option<Vec<u8>>,
    /// The client's IP address.
    pub ip: Option<Vec<u8>>,
    /// The selected database.
    pub database: Option<u8>,
    /// The flags that the client must all have.
    pub flags: Vec<u8>,
    /// The client has the capability `r`.
    pub can_redirect: bool,
    /// The `NOT-` filters, none of which may match.
    pub excluded: Vec<ClientFilter>,
}

impl ClientFilter {
    /// Parses the filters of LIST or KILL, or KILL's single address.
    pub fn read(action: ClientAction, arguments: Arguments<'_>) -> Result<Self, Refusal> {
        let mut words = arguments.peekable();
        if action == ClientAction::KillAddress {
            let address = words.next().map(<[u8]>::to_vec);
            return Ok(Self { address, ..Self::default() });
        }
        let mut filter = Self { skips_requester: action == ClientAction::Kill, ..Self::default() };
        while let Some(option) = words.next() {
            let (option, value) = (option.to_ascii_uppercase(), words.next().ok_or(SYNTAX)?);
            let (name, target) = match option.strip_prefix(b"NOT-") {
                Some(b"SKIPME" | b"MAXAGE" | b"IDLE") => return Err(SYNTAX),
                Some(name) => {
                    filter.excluded.push(Self::default());
                    (name, filter.excluded.last_mut().expect("just added"))
                }
                None => (&option[..], &mut filter),
            };
            target.add(action, name, value)?;
            while let Some(id) =
                words.next_if(|word| name == b"ID" && word.first().is_some_and(u8::is_ascii_digit))
            {
                target.ids.push(client_id(action, id)?);
            }
        }
        Ok(filter)
    }

    /// Adds the condition with this upper-case name.
    fn add(&mut self, action: ClientAction, name: &[u8], value: &[u8]) -> Result<(), Refusal> {
        let seconds =
            integer(value).ok().and_then(|it| u64::try_from(it).ok()).filter(|it| *it > 0);
        let unknown =
            |what| format!("ERR Unknown {what} found in the provided filter: {}", shown(value));
        match name {
            b"ID" => self.ids.push(client_id(action, value)?),
            b"TYPE" => self.kind = Some(kind(value)?),
            b"USER" => self.user = Some(value.to_vec()),
            b"ADDR" => self.address = Some(value.to_vec()),
            b"LADDR" => self.listen_address = Some(value.to_vec()),
            b"NAME" => self.name = Some(value.to_vec()),
            b"LIB-NAME" => self.library = Some(value.to_vec()),
            b"LIB-VER" => self.library_version = Some(value.to_vec()),
            b"IP" => self.ip = Some(value.to_vec()),
            b"SKIPME" => {
                self.skips_requester = match &value.to_ascii_lowercase()[..] {
                    b"yes" => true,
                    b"no" => false,
                    _ => return Err(SYNTAX),
                };
            }
            b"MAXAGE" => {
                self.age_seconds_min = seconds.ok_or("ERR maxage should be greater than 0")?
            }
            b"IDLE" => {
                self.idle_seconds_min = seconds.ok_or("ERR idle should be greater than 0")?
            }
            b"DB" => {
                let number = integer(value).or(Err("ERR DB is not an integer or out of range"))?;
                let mut numbers = Database::all().map(Database::number);
                let found = numbers.find(|it| i64::from(*it) == number);
                self.database = Some(found.ok_or("ERR DB number should be between 0 and 15")?);
            }
            b"FLAGS" if value.iter().all(|flag| FLAGS.contains(flag)) => {
                self.flags = value.to_vec()
            }
            b"FLAGS" => return Err(unknown("flags").into()),
            b"CAPA" if value.iter().all(|it| *it == b'r') => self.can_redirect = !value.is_empty(),
            b"CAPA" => return Err(unknown("capa").into()),
            _ => return Err(SYNTAX),
        }
        Ok(())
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
        b"master" | b"primary" | b"replica" | b"slave" => Ok(ClientKind::Server),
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
        for text in [
            "ID",
            "ID 0",
            "ID x",
            "TYPE what",
            "SKIPME maybe",
            "MAXAGE 0",
            "NAME",
            "NICK x",
            "IDLE 0",
            "NOT-IDLE 1",
            "DB 16",
            "FLAGS Q",
            "NOT-CAPA z",
        ] {
            assert!(read(ClientAction::List, text).is_err(), "{text}");
        }
    }
}
