//! The source of a Lua script or function library, and the parsing of its shebang line.

use std::ffi::CStr;
use std::sync::Arc;

/// The SHA-1 of a text in lower-case hexadecimal digits.
pub(crate) type Digest = [u8; 40];

/// Longest name of a library or function.
pub(crate) const NAME_BYTES_MAX: usize = 256;
/// Longest shebang line in bytes.
const LINE_BYTES_MAX: usize = 1024;

pub(crate) const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

pub(crate) fn digest(text: &[u8]) -> Digest {
    hexadecimal(&sha1_smol::Sha1::from(text))
}

/// The digest of the latest script text, which EVAL clients send again and again.
#[derive(Debug, Default)]
pub(crate) struct LatestDigest {
    text: Vec<u8>,
    digest: Option<Digest>,
}

impl LatestDigest {
    /// A longer text is not kept.
    const TEXT_BYTES_MAX: usize = 4 << 10;

    /// Returns the digest of `text`, and computes it only if the text has changed.
    pub(crate) fn of(&mut self, text: &[u8]) -> Digest {
        match self.digest {
            Some(known) if self.text == text => known,
            _ if text.len() > Self::TEXT_BYTES_MAX => digest(text),
            _ => {
                text.clone_into(&mut self.text);
                *self.digest.insert(digest(text))
            }
        }
    }
}

pub(crate) fn hexadecimal(hash: &sha1_smol::Sha1) -> Digest {
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    let mut digits: Digest = [0; size_of::<Digest>()];
    for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(hash.digest().bytes()) {
        *pair = [digit(byte >> 4), digit(byte & 15)];
    }
    digits
}

/// Whether `name` is a valid library or function name.
pub(crate) fn is_name(name: &[u8]) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// The flags of a script or function. Only `no-writes` and `allow-oom` have an effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Flags(u8);

impl Flags {
    const NAMES: [&str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    /// Adds the flag called `name`; `None` if it is unknown.
    pub(crate) fn with(self, name: &[u8]) -> Option<Self> {
        let at =
            Self::NAMES.iter().position(|known| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(Self(self.0 | 1 << at))
    }

    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        Self::NAMES
            .into_iter()
            .enumerate()
            .filter(move |(at, _)| self.0 >> at & 1 == 1)
            .map(|it| it.1)
    }

    pub(crate) fn forbid_writes(self) -> bool {
        self.0 & 1 == 1
    }

    /// Whether the code may run while the node is out of memory.
    pub(crate) fn need_no_memory(self) -> bool {
        self.0 & 0b11 != 0
    }
}

/// The metadata with which a library registered a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FunctionFacts {
    pub(crate) name: String,
    pub(crate) description: Option<Vec<u8>>,
    pub(crate) flags: Flags,
}

/// A script or a library.
#[derive(Clone, Debug)]
pub(crate) struct Code {
    /// The key in the interpreters' caches of compiled code. A reloaded library gets a new number.
    pub(crate) number: u64,
    pub(crate) text: Arc<[u8]>,
    pub(crate) heading: Heading,
}

/// The kind of code, with its identity.
#[derive(Clone, Debug)]
pub(crate) enum Heading {
    Script { digest: Digest, flags: Flags },
    Library { name: String },
}

impl Code {
    /// Parses the shebang line of a script with this digest. The error is meant for the client.
    pub(crate) fn script(number: u64, text: &[u8], digest: Digest) -> Result<Self, String> {
        let flags =
            text.starts_with(b"#!").then(|| script_flags(text)).transpose()?.unwrap_or_default();
        Ok(Self { number, text: text.into(), heading: Heading::Script { digest, flags } })
    }

    /// Parses the shebang line of a library. The error is meant for the client.
    pub(crate) fn library(number: u64, text: &[u8]) -> Result<Self, String> {
        if !text.starts_with(b"#!") {
            return Err("ERR Missing library metadata".into());
        }
        let line = first_line(text).ok_or("ERR Invalid library metadata")?;
        let mut words = line.split_ascii_whitespace();
        let engine = &words.next().unwrap_or("#!")[2..];
        let mut name = None;
        for word in words {
            let given = word.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
            let (_, given) =
                given.ok_or_else(|| format!("ERR Invalid metadata value given: {word}"))?;
            if name.replace(given.trim_matches(['"', '\''])).is_some() {
                return Err(
                    "ERR Invalid metadata value, name argument was given multiple times".into()
                );
            }
        }
        let name = name.ok_or("ERR Library name was not given")?;
        if !is_name(name.as_bytes()) {
            return Err(format!("ERR {BAD_NAME}"));
        }
        if !engine.eq_ignore_ascii_case("lua") {
            return Err(format!("ERR Engine '{engine}' not found"));
        }
        Ok(Self { number, text: text.into(), heading: Heading::Library { name: name.into() } })
    }

    /// The text that Lua compiles. The shebang line is emptied, which preserves line numbers.
    pub(crate) fn source(&self) -> &[u8] {
        let end = self.text.starts_with(b"#!").then(|| memchr::memchr(b'\n', &self.text));
        &self.text[end.flatten().unwrap_or(0)..]
    }

    /// The digest of a script, or the name of a library.
    pub(crate) fn name(&self) -> &[u8] {
        match &self.heading {
            Heading::Script { digest, .. } => digest,
            Heading::Library { name } => name.as_bytes(),
        }
    }

    /// A script's flags. Empty for a library, whose functions each have their own.
    pub(crate) fn flags(&self) -> Flags {
        match self.heading {
            Heading::Script { flags, .. } => flags,
            Heading::Library { .. } => Flags::default(),
        }
    }

    pub(crate) fn is_library(&self) -> bool {
        matches!(self.heading, Heading::Library { .. })
    }

    /// The Lua chunk name, which appears in error messages.
    pub(crate) fn chunk_name(&self) -> &'static CStr {
        if self.is_library() { LIBRARY_CHUNK } else { SCRIPT_CHUNK }
    }
}

pub(crate) const SCRIPT_CHUNK: &CStr = c"@user_script";
pub(crate) const LIBRARY_CHUNK: &CStr = c"@user_function";

fn first_line(text: &[u8]) -> Option<String> {
    let end = memchr::memchr(b'\n', &text[..text.len().min(LINE_BYTES_MAX)])?;
    Some(String::from_utf8_lossy(&text[..end]).into_owned())
}

fn script_flags(text: &[u8]) -> Result<Flags, String> {
    let line = first_line(text).ok_or("ERR Invalid script shebang")?;
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for word in words {
        let unknown = || format!("ERR Unknown lua shebang option: {word}");
        for name in word.strip_prefix("flags=").ok_or_else(unknown)?.split_terminator(',') {
            let unknown = || format!("ERR Unexpected flag in script shebang: {name}");
            flags = flags.with(name.as_bytes()).ok_or_else(unknown)?;
        }
    }
    Ok(flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_digest_follows_the_text() {
        let (mut latest, long) = (LatestDigest::default(), vec![b' '; 5000]);
        for text in [&b""[..], b"return 1", b"return 1", b"return 2", &long, b"return 2", b""] {
            assert_eq!(latest.of(text), digest(text));
        }
    }
}
