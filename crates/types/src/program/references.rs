//! The options `KEEPREF`, `DELREF` and `ACKED` of the commands that remove stream entries.

use crate::call::Arguments;

/// How a removal treats the entries that consumer groups still refer to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// `KEEPREF`: the entry is removed, and its id stays pending.
    #[default]
    Keep,
    /// `DELREF`: the entry is removed, and its id is no longer pending for any group.
    Delete,
    /// `ACKED`: the entry stays until every group has read and acknowledged it.
    Respect,
}

impl References {
    /// The option with this name, in any case.
    pub fn named(word: &[u8]) -> Option<Self> {
        let all = [("KEEPREF", Self::Keep), ("DELREF", Self::Delete), ("ACKED", Self::Respect)];
        all.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes())).map(|it| it.1)
    }

    /// Finds the option among the `arguments` after the key of XADD or XTRIM. Also returns the
    /// encoded arguments before and after it, which together are the command without the option.
    pub fn split(arguments: Arguments<'_>) -> Option<(Self, [&[u8]; 2])> {
        let mut rest = arguments;
        loop {
            let before = &arguments.0[..arguments.0.len() - rest.0.len()];
            let word = rest.next().filter(|it| it.first().is_some_and(u8::is_ascii_alphabetic))?;
            let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
            if is("MAXLEN") || is("MINID") || is("LIMIT") {
                if let b"~" | b"=" = rest.next()? {
                    rest.next();
                }
            } else if !is("NOMKSTREAM") {
                return Some((Self::named(word)?, [before, rest.0]));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_is_found_only_before_the_id() {
        for (words, expected) in [
            ("acked * f v", Some((References::Respect, "* f v"))),
            ("MAXLEN ~ 5 DELREF LIMIT 2", Some((References::Delete, "MAXLEN ~ 5 LIMIT 2"))),
            ("NOMKSTREAM MINID 5 KEEPREF 7", Some((References::Keep, "NOMKSTREAM MINID 5 7"))),
            ("* ACKED v", None),
            ("MAXLEN 5 1-1 DELREF ACKED", None),
            ("MAXLEN ACKED", None),
        ] {
            let mut list = Vec::new();
            words.split(' ').for_each(|word| Arguments::push(&mut list, word.as_bytes()));
            let found = References::split(Arguments(&list)).map(|(references, parts)| {
                (references, Vec::from_iter(Arguments(&parts.concat())).join(&b' '))
            });
            assert_eq!(found, expected.map(|it| (it.0, it.1.into())), "{words}");
        }
    }
}
