//! Encodes a user for the other nodes of a cluster.
//!
//! A user has three parts, which travel separately. So a node that has missed `ACL SETUSER name off` does
//! not enable that user again when it changes only the permissions.

use std::sync::Arc;

use super::{Account, Rights, Users, check_name, digest_of_rule, fast_hash};
use crate::wire::{CodecError, Reader, Writer};

/// A part of a user that a rule of `ACL SETUSER` can change by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserPart {
    /// Whether the user exists, and is enabled.
    State,
    /// The hashes of its passwords.
    Passwords,
    /// Its permissions and quotas.
    Rights,
}

impl UserPart {
    /// All parts, in the order that [`Users::assemble`] takes.
    pub const ALL: [Self; 3] = [Self::State, Self::Passwords, Self::Rights];

    /// Whether this `rule` sets the part.
    pub fn is_set_by(self, rule: &[u8]) -> bool {
        match &rule.to_ascii_lowercase()[..] {
            b"reset" => true,
            b"on" | b"off" => self == Self::State,
            b"resetpass" | b"nopass" | [b'>' | b'<' | b'#' | b'!', ..] => self == Self::Passwords,
            _ => self == Self::Rights,
        }
    }
}

impl Users {
    /// Encodes a part of a user. It is empty if there is no such user.
    pub fn part(&self, name: &[u8], part: UserPart) -> Vec<u8> {
        let Some(account) = self.accounts.get(name) else { return Vec::new() };
        match part {
            UserPart::State => vec![account.is_enabled.into()],
            UserPart::Passwords => account.write_passwords(),
            UserPart::Rights => account.user.rights().to_string().into(),
        }
    }

    /// Replaces a user by the one with these [parts](Self::part), or removes it.
    ///
    /// # Errors
    /// If a part is malformed. Nothing has changed then.
    pub fn assemble(&mut self, name: &[u8], parts: [&[u8]; 3]) -> Result<(), CodecError> {
        let [state, passwords, rules] = parts;
        check_name(name).or(Err(CodecError::Unknown))?;
        let Some(&is_enabled) = state.first() else {
            self.remove(name);
            return Ok(());
        };
        let rights = std::str::from_utf8(rules).ok().and_then(Rights::of_rules);
        let rights = Arc::new(rights.ok_or(CodecError::Unknown)?);
        let mut account = Account::new(name, rights, is_enabled != 0);
        if !passwords.is_empty() {
            account.read_passwords(Reader::new(passwords))?;
        }
        self.accounts.insert(name.into(), account);
        // The passwords that clients have presented here need no second verification.
        for (attempt, slow_hash) in
            self.learned.extract_if(.., |(it, _)| *it.user == *name).collect::<Vec<_>>()
        {
            self.learn(&attempt, &slow_hash);
        }
        Ok(())
    }

    /// Removes the passwords of a user that are known only by slow hashes.
    pub fn drop_slow_hashes(&mut self, name: &[u8]) {
        self.accounts.get_mut(name).into_iter().for_each(|account| account.slow_hashes.clear());
    }

    /// Whether the `rule` removes a password that the user certainly lacks.
    pub fn removes_absent_password(&self, name: &[u8], rule: &[u8]) -> bool {
        let lacks = |account: &Account| {
            let is_absent = |it| !account.fast_hashes.contains(&fast_hash(name, &it));
            account.slow_hashes.is_empty() && digest_of_rule(rule).is_some_and(is_absent)
        };
        matches!(rule, [b'<' | b'!', ..]) && self.accounts.get(name).is_some_and(lacks)
    }
}

impl Account {
    fn write_passwords(&self) -> Vec<u8> {
        let mut out = vec![self.is_open.into()];
        out.put_long(&Vec::from_iter(self.fast_hashes.iter().flat_map(|it| *it.as_bytes())));
        out.put_long(self.digests.as_flattened());
        self.slow_hashes.iter().for_each(|hash| out.put_long(hash.as_bytes()));
        out
    }

    fn read_passwords(&mut self, mut reader: Reader<'_>) -> Result<(), CodecError> {
        self.is_open = reader.u8()? != 0;
        self.fast_hashes
            .extend(reader.long()?.as_chunks().0.iter().copied().map(blake3::Hash::from));
        self.digests.extend(reader.long()?.as_chunks::<32>().0);
        for hash in reader.longs() {
            self.slow_hashes.push(String::from_utf8_lossy(hash?).into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_assembled_from_its_parts() {
        let mut users = Users::parse(b"app:from a file").unwrap();
        let rules = "off >secret resetkeys %R~prices:* db=0,3 rate=5 -@dangerous +keys";
        users.set(b"app", rules.split(' ').map(str::as_bytes), |_| true).unwrap();
        users.accounts.values_mut().for_each(|it| it.slow_hashes.push("$argon2id$".into()));
        let parts = UserPart::ALL.map(|part| users.part(b"app", part));
        let mut copy = Users::default();
        copy.assemble(b"app", parts.each_ref().map(Vec::as_slice)).unwrap();
        assert!(copy == users);
        assert!(copy.assemble(b"app", [&parts[0], &parts[1][..9], &parts[2]]).is_err());
        assert!(copy == users);
        copy.assemble(b"app", [b"", &parts[1], &parts[2]]).unwrap();
        assert_eq!(copy.count(), 0);
    }
}
