//! The cluster key, the keys derived from it, and the two keys that a node holds during key
//! rotation.
//!
//! BLAKE3's keyed hash derives keys and authenticates short messages.

use std::fmt;

use zeroize::Zeroizing;

/// Bytes of a tag.
pub const TAG_BYTES: usize = 16;

/// A secret of the cluster or of one session; overwritten when it is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct AuthKey(Zeroizing<[u8; 32]>);

impl AuthKey {
    /// The key derived from the contents of a key file.
    pub fn from_file_contents(contents: &[u8]) -> Self {
        Self(blake3::derive_key("ringlane cluster key 1", contents).into())
    }

    /// A key that has been derived elsewhere.
    pub fn of_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes.into())
    }

    /// Derives a key for `purpose`, which reveals nothing about this key or its other children.
    pub fn child(&self, purpose: &[&[u8]]) -> Self {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        for part in purpose {
            hasher.update(&(part.len() as u64).to_le_bytes());
            hasher.update(part);
        }
        Self(Zeroizing::new(hasher.finalize().into()))
    }

    /// The raw key, for a cipher. The key must not be used for anything else.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// A number by which the key can be named in public.
    pub fn fingerprint(&self) -> u64 {
        u128::from_le_bytes(self.child(&[b"fingerprint"]).tag(&[])) as u64
    }

    /// The tag of the concatenated `parts`.
    pub fn tag(&self, parts: &[&[u8]]) -> [u8; TAG_BYTES] {
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        parts.iter().for_each(|part| {
            hasher.update(part);
        });
        let mut tag = [0; TAG_BYTES];
        tag.copy_from_slice(&hasher.finalize().as_bytes()[..TAG_BYTES]);
        tag
    }

    /// Whether `tag` is the tag of `parts`, in time that does not depend on where it differs.
    pub fn verifies(&self, parts: &[&[u8]], tag: &[u8]) -> bool {
        let right = self.tag(parts);
        tag.len() == TAG_BYTES && right.iter().zip(tag).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
    }
}

impl fmt::Debug for AuthKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AuthKey(..)")
    }
}

/// The keys of a node. A cluster changes its key in three rounds, so that any two nodes understand each other
/// throughout: all accept the new key, all use it, all retire the old one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyring {
    /// The key for all outgoing traffic.
    pub used: AuthKey,
    /// A second key that is accepted during a rotation.
    pub other: Option<AuthKey>,
}

impl From<AuthKey> for Keyring {
    fn from(used: AuthKey) -> Self {
        Self { used, other: None }
    }
}

impl Keyring {
    /// The accepted keys, starting with the key in use.
    pub fn accepted(&self) -> impl Iterator<Item = &AuthKey> {
        [&self.used].into_iter().chain(&self.other)
    }

    /// The keys after a round of a rotation to `new`. A round may be repeated, even after later ones. `None` if the
    /// round before is missing, or another rotation is under way: some nodes may use its key already.
    pub fn after(&self, round: RotationRound, new: &AuthKey) -> Option<Self> {
        let is_used = self.used == *new;
        let is_other = self.other.as_ref() == Some(new);
        let (used, other) = match round {
            RotationRound::Retire if is_used => (new, None),
            _ if is_used => (new, self.other.as_ref()),
            RotationRound::Accept if is_other || self.other.is_none() => (&self.used, Some(new)),
            RotationRound::Use if is_other => (new, Some(&self.used)),
            _ => return None,
        };
        Some(Self { used: used.clone(), other: other.cloned() })
    }
}

/// One of the rounds in which a cluster changes its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationRound {
    /// Accept the new key, too.
    Accept,
    /// Send with the new key.
    Use,
    /// Stop accepting the old key.
    Retire,
}

impl RotationRound {
    /// All rounds, in order.
    pub const ALL: [Self; 3] = [Self::Accept, Self::Use, Self::Retire];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_are_a_round_apart_understand_each_other() {
        let [old, new, third] = [b"1", b"2", b"3"].map(|key| AuthKey::from_file_contents(key));
        let hears = |one: &Keyring, other: &Keyring| one.accepted().any(|key| *key == other.used);
        let mut behind = Keyring::from(old);
        for (number, round) in RotationRound::ALL.into_iter().enumerate() {
            let (done, later) = RotationRound::ALL.split_at(number + 1);
            assert!(later.iter().all(|&round| behind.after(round, &new).is_none()));
            assert_eq!(behind.after(RotationRound::Accept, &third).is_some(), number == 0);
            let ahead = behind.after(round, &new).unwrap();
            assert!(hears(&ahead, &behind) && hears(&behind, &ahead), "{round:?}");
            assert!(done.iter().all(|&round| ahead.after(round, &new).as_ref() == Some(&ahead)));
            behind = ahead;
        }
        assert_eq!(behind, new.into());
    }
}
