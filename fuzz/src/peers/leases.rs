//! Generates fuzzed messages between nodes that request, grant, revoke and release read leases,
//! under which a node serves a hot key from a local copy.

use super::*;

impl Core {
    pub(super) fn lease_message(&self, choices: &mut Choices<'_>, out: &mut Vec<u8>) {
        let (ticket, key, value) =
            (choices.pick(&self.operations), a_key(choices), choices.bytes());
        let message = match choices.byte() % 4 {
            0 => {
                let duration = Duration::from_millis(5 * u64::from(choices.byte()));
                let (stamp, known) = (self.stamp(choices), self.version(choices));
                LeaseMessage::Lease { ticket, stamp, duration, known, key }
            }
            1 => {
                let record = choices.flag().then(|| self.record(value, choices));
                LeaseMessage::Granted { ticket, key, record }
            }
            2 => LeaseMessage::Revoke { ticket, key },
            _ => LeaseMessage::Released { ticket, key },
        };
        message.write(out);
    }
}
