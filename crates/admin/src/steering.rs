//! Cluster administration requests on the admin port (drain, finalize, forget, promote, reweight,
//! key rotation) and their authentication.
//!
//! A request such as `POST /cluster/forget/n3?force` names a command, the target node and options.
//! If the cluster has a key, the request carries a MAC under that key over the time and the whole
//! request, so it cannot be altered, replayed or used with another node. Rejected alternative:
//! sending the key itself, which an eavesdropper could read.

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ringlane_cluster_types::keys::{AuthKey, RotationRound};
use ringlane_types::time::Instant;

/// The error of a `finalize` that goes on. Repeating the command waits for its outcome.
pub const STILL_COMPARING: &str = "the members are still comparing their replicas, and finalize the \
    upgrade afterwards: run this command again to see whether they have";

/// How far the clocks of operator and node may differ; a request is accepted no longer than that.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Scheme of the `Authorization` field.
const SCHEME: &str = "Ringlane-Key";
const PREFIX: &str = "/cluster/";

/// A command about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SteeringCommand {
    /// Hand its items over, then end its process.
    Drain,
    /// Have its cluster end a rolling upgrade, which then cannot be rolled back.
    Finalize,
    /// Take it off the roster although it has not been dead for long.
    Forget,
    /// Make it the first replica of all its keys, until it is restarted or another one is promoted.
    Promote,
    /// Give it this weight on the ring until it is restarted.
    Reweight(u32),
    /// Take a round of the rotation to the key with this fingerprint.
    RotateKey(RotationRound, u64),
}

/// A request of an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteeringRequest {
    /// What to do.
    pub command: SteeringCommand,
    /// Id of the node that it is about.
    pub node: String,
    /// Do it although items may be lost or requests fail.
    pub is_forced: bool,
}

impl SteeringRequest {
    /// The path and query that ask for it.
    pub fn target(&self) -> String {
        let (name, argument) = match self.command {
            SteeringCommand::Drain => ("drain", None),
            SteeringCommand::Finalize => ("finalize", None),
            SteeringCommand::Forget => ("forget", None),
            SteeringCommand::Promote => ("promote", None),
            SteeringCommand::Reweight(weight) => ("reweight", Some(format!("weight={weight}"))),
            SteeringCommand::RotateKey(round, key) => {
                (name_of(round), Some(format!("key={key:016x}")))
            }
        };
        let options: Vec<String> =
            argument.into_iter().chain(self.is_forced.then(|| "force".into())).collect();
        let mark = if options.is_empty() { "" } else { "?" };
        format!("{PREFIX}{name}/{}{mark}{}", escaped(&self.node), options.join("&"))
    }

    /// Reads a path and query; `None` if they are not such a request.
    pub fn parse(target: &[u8]) -> Option<Self> {
        let target = std::str::from_utf8(target).ok()?.strip_prefix(PREFIX)?;
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (name, node) = path.split_once('/')?;
        let (mut weight, mut key, mut is_forced) = (None, None, false);
        for option in query.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("weight", number)) => weight = Some(number.parse().ok()?),
                Some(("key", digits)) => key = Some(u64::from_str_radix(digits, 16).ok()?),
                None if option == "force" => is_forced = true,
                _ => return None,
            }
        }
        let command = match (name, weight, key) {
            ("drain", None, None) => SteeringCommand::Drain,
            ("finalize", None, None) => SteeringCommand::Finalize,
            ("forget", None, None) => SteeringCommand::Forget,
            ("promote", None, None) => SteeringCommand::Promote,
            ("reweight", Some(weight), None) => SteeringCommand::Reweight(weight),
            (_, None, Some(key)) => {
                let round = RotationRound::ALL.into_iter().find(|&round| name_of(round) == name)?;
                SteeringCommand::RotateKey(round, key)
            }
            _ => return None,
        };
        let node = unescaped(node).filter(|node| !node.is_empty())?;
        Some(Self { command, node, is_forced })
    }

    /// The `Authorization` that proves to the node `asked` that its sender has the cluster's key.
    pub fn authorization(&self, key: &AuthKey, asked: &str, now: Instant) -> String {
        let millis = now.as_millis();
        let tag = self.key(key, asked, millis).tag(&[]);
        let tag: String = tag.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{SCHEME} {millis} {tag}")
    }

    /// When an `Authorization` was made, if it proves that its sender has the cluster's key, and was made after
    /// `last` and not long ago.
    pub fn verified(
        &self,
        key: &AuthKey,
        asked: &str,
        authorization: &[u8],
        last: Instant,
        now: Instant,
    ) -> Option<Instant> {
        let text = std::str::from_utf8(authorization).ok()?.strip_prefix(SCHEME)?.trim_start();
        let (millis, tag) = text.split_once(' ')?;
        let made = Instant::from_millis(millis.parse().ok()?);
        let digit = |at| u8::from_str_radix(tag.get(at..at + 2)?, 16).ok();
        let tag: Vec<u8> = (0..tag.len()).step_by(2).map(digit).collect::<Option<_>>()?;
        let is_recent = made.since(now).max(now.since(made)) <= AGE_MAX;
        let is_right = self.key(key, asked, made.as_millis()).verifies(&[], &tag);
        (is_right && is_recent && made > last).then_some(made)
    }

    /// A key for this request alone.
    fn key(&self, key: &AuthKey, asked: &str, millis: u64) -> AuthKey {
        let target = self.target();
        key.child(&[b"steering", asked.as_bytes(), &millis.to_le_bytes(), target.as_bytes()])
    }
}

fn name_of(round: RotationRound) -> &'static str {
    match round {
        RotationRound::Accept => "accept-key",
        RotationRound::Use => "use-key",
        RotationRound::Retire => "retire-key",
    }
}

/// An id as a part of a path.
fn escaped(id: &str) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');
    utf8_percent_encode(id, ESCAPED).collect()
}

fn unescaped(text: &str) -> Option<String> {
    let (mut bytes, mut rest) = (Vec::new(), text.as_bytes());
    while let [first, others @ ..] = rest {
        rest = others;
        bytes.push(*first);
        if *first == b'%' {
            let digits = std::str::from_utf8(others.get(..2)?).ok()?;
            *bytes.last_mut()? = u8::from_str_radix(digits, 16).ok()?;
            rest = &others[2..];
        }
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(command: SteeringCommand, node: &str, is_forced: bool) -> SteeringRequest {
        SteeringRequest { command, node: node.into(), is_forced }
    }

    #[test]
    fn a_request_is_a_path_and_back() {
        for (request, target) in [
            (request(SteeringCommand::Drain, "n3", false), "/cluster/drain/n3"),
            (request(SteeringCommand::Finalize, "n3", false), "/cluster/finalize/n3"),
            (
                request(SteeringCommand::Forget, "10.0.0.7:7000", true),
                "/cluster/forget/10.0.0.7:7000?force",
            ),
            (
                request(SteeringCommand::Reweight(7), "ä/%?", true),
                "/cluster/reweight/%C3%A4%2F%25%3F?weight=7&force",
            ),
        ] {
            assert_eq!(request.target(), target);
            assert_eq!(SteeringRequest::parse(target.as_bytes()), Some(request));
        }
        for other in [
            "/cluster/drain",
            "/cluster/drain/",
            "/cluster/drain/n3?weight=1",
            "/cluster/forget/n3?farce",
            "/cluster/forget/n%3",
            "/cluster/forget/n%FF",
            "/cluster/reweight/n3",
            "/cluster/reweight/n3?weight=-1",
            "/stats",
        ] {
            assert_eq!(SteeringRequest::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn only_who_has_the_key_may_ask_and_only_once() {
        let key = AuthKey::from_file_contents(b"a secret of the cluster");
        let at = |seconds: u64| Instant::from_millis(1_700_000_000_000 + seconds * 1000);
        let forget = request(SteeringCommand::Forget, "n3", false);
        let proof = forget.authorization(&key, "n1", at(0));
        let verified = |request: &SteeringRequest, asked, proof: &str, last, now| {
            request.verified(&key, asked, proof.as_bytes(), last, now)
        };
        assert_eq!(verified(&forget, "n1", &proof, Instant::default(), at(9)), Some(at(0)));
        assert_eq!(verified(&forget, "n1", &proof, at(0), at(9)), None, "again");
        let never = Instant::default();
        assert_eq!(verified(&forget, "n1", &proof, never, at(31)), None, "too late");
        assert_eq!(verified(&forget, "n2", &proof, never, at(9)), None, "another node");
        let forced = request(SteeringCommand::Forget, "n3", true);
        assert_eq!(verified(&forced, "n1", &proof, never, at(9)), None, "something else");
        let other = AuthKey::from_file_contents(b"a secret of somebody else");
        let forged = forget.authorization(&other, "n1", at(0));
        for bad in
            [&*forged, "", "Ringlane-Key", "Ringlane-Key 1 ", "Ringlane-Key 1 ää", "Basic x y"]
        {
            assert_eq!(verified(&forget, "n1", bad, never, at(9)), None, "{bad}");
        }
    }
}
