//! Per-client cluster state: CLIENT MAINT_NOTIFICATIONS, and the recently written keys that WAIT
//! checks.

use crate::resp::decode::invocation::Invocation;
use crate::resp::decode::{Decoded, RespDecoder};
use crate::resp::options::{SYNTAX, is_on};
use crate::resp::{RespQuery, WrittenKeys};

/// The endpoint that a client wants in the notification that its node is leaving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovingEndpoint {
    /// The address of another node.
    Address,
    /// No endpoint. This also applies to clients that ask for a host name: nodes do not know each
    /// other's names.
    None,
}

impl RespDecoder {
    /// `CLIENT MAINT_NOTIFICATIONS ON|OFF [MOVING-ENDPOINT-TYPE type]`
    pub(in crate::resp::decode) fn choose_notifications<'b>(
        &mut self,
        mut call: Invocation<'b, '_>,
    ) -> Decoded<'b> {
        let is_wanted = is_on(call.argument()?)?;
        let mut words = call.arguments.map(<[u8]>::to_ascii_lowercase);
        let endpoint = match (words.next().as_deref(), words.next().as_deref(), words.next()) {
            (None, ..) => MovingEndpoint::Address,
            (Some(b"moving-endpoint-type"), Some(kind), None) => match kind {
                b"internal-ip" | b"external-ip" => MovingEndpoint::Address,
                b"internal-fqdn" | b"external-fqdn" | b"none" => MovingEndpoint::None,
                _ => return Err(SYNTAX),
            },
            _ => return Err(SYNTAX),
        };
        if is_wanted && !self.is_version3() {
            return Err("ERR maintenance notifications are pushes, which need HELLO 3".into());
        }
        self.about.get_or_insert_default().moving_endpoint = is_wanted.then_some(endpoint);
        Ok(call.ask(RespQuery::Maintenance))
    }

    /// The endpoint type to send when the client's node leaves; `None` if the client does not
    /// accept such pushes.
    pub fn moving_endpoint(&self) -> Option<MovingEndpoint> {
        self.about.as_ref()?.moving_endpoint.filter(|_| self.is_version3())
    }

    /// Whether the client can handle `SMIGRATED`. go-redis before 9.18 requests pushes by default,
    /// but mistakes them for replies in a cluster pipeline.
    pub fn bears_migrations(&self) -> bool {
        let Some(about) = self.about.as_ref().filter(|it| it.library.starts_with(b"go-redis"))
        else {
            return true;
        };
        let version = String::from_utf8_lossy(&about.library_version);
        version.split('.').map_while(|number| number.parse::<u32>().ok()).ge([9, 18])
    }

    /// The client's most recently written keys. The caller records them.
    #[inline]
    pub fn written_keys(&mut self) -> &mut WrittenKeys {
        &mut self.about.get_or_insert_default().written
    }
}
