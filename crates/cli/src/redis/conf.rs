//! Reads a `redis.conf` into directives, with Redis' quoting and with the files that it includes.
//!
//! No error quotes a value, since that may be a password.

use std::path::{Component, Path, PathBuf};

use ringlane_config::values::printable;
use ringlane_sys::secret_file::as_text;
use ringlane_types::glob::Pattern;

/// The most files of one configuration. A file counts each time that it is included.
const FILES_MAX: usize = 1000;

/// The machine on which a configuration is read. An error is the end of a sentence that begins
/// with the path.
pub(crate) trait Machine {
    /// The contents of a file.
    fn read(&self, path: &Path) -> Result<Vec<u8>, String>;

    /// The names in a directory.
    fn list(&self, directory: &Path) -> Result<Vec<String>, String>;

    /// Whether a server can listen on this address.
    fn has_address(&self, address: std::net::IpAddr) -> bool;
}

/// One line of a configuration, or one parameter of a running server.
#[derive(Clone)]
pub(crate) struct Directive {
    /// Such as `redis.conf:12`.
    pub place: String,
    /// In lower case.
    pub name: String,
    pub values: Vec<Vec<u8>>,
}

/// A configuration in which each `include` is followed by the lines that it stands for.
pub(crate) struct Conf {
    pub directives: Vec<Directive>,
    /// Where relative paths start: at `dir`, or else beside the first file.
    pub directory: PathBuf,
    /// The position of each `include`, with its number of files or the reason why they are unknown.
    pub includes: Vec<(usize, Result<usize, String>)>,
}

struct Reader<'m> {
    machine: &'m dyn Machine,
    conf: Conf,
    /// The directory of the first file, which places leave out.
    top: PathBuf,
    /// The contents of the files that are being read. Unlike a path, they show a loop through a link.
    open: Vec<Vec<u8>>,
    files: usize,
}

/// Reads the file at the absolute `path`.
pub(crate) fn read(path: &Path, machine: &dyn Machine) -> Result<Conf, String> {
    let top = path.parent().unwrap_or(path).to_owned();
    let conf = Conf { directives: Vec::new(), directory: top.clone(), includes: Vec::new() };
    let mut reader = Reader { machine, conf, top, open: Vec::new(), files: 0 };
    let contents = machine.read(path).map_err(|why| format!("{} {why}", shown(path)))?;
    reader.add_file(path, contents)?;
    match reader.conf.directives.is_empty() {
        true => Err(format!("{} has no directive: give a redis.conf", shown(path))),
        false => Ok(reader.conf),
    }
}

impl Reader<'_> {
    fn add_file(&mut self, path: &Path, contents: Vec<u8>) -> Result<(), String> {
        let name = shown(path.strip_prefix(&self.top).unwrap_or(path));
        if self.open.contains(&contents) {
            return Err(format!("{name} includes itself: remove the `include` that leads back"));
        }
        self.files += 1;
        if self.files > FILES_MAX {
            return Err(format!("more than {FILES_MAX} files are included: join them"));
        }
        let text = as_text(&contents).map_err(|why| format!("{name} {why}"))?;
        self.open.push(contents);
        for (line, number) in lines(&text) {
            let place = format!("{name}:{number}");
            let mut values = split(line).map_err(|why| format!("{place} {why}"))?;
            let name = String::from_utf8_lossy(&values.remove(0)).to_ascii_lowercase();
            self.add(Directive { place, name, values })?;
        }
        self.open.pop();
        Ok(())
    }

    fn add(&mut self, directive: Directive) -> Result<(), String> {
        let at = self.conf.directives.len();
        self.conf.directives.push(directive.clone());
        match directive.name.as_str() {
            "dir" => self.conf.directory = tidy(&self.conf.directory.join(directive.text()?)),
            "include" => {
                let files = self.included(&self.conf.directory.join(directive.text()?));
                self.conf.includes.push((at, files.as_ref().map(Vec::len).map_err(String::clone)));
                for (path, contents) in files.unwrap_or_default() {
                    self.add_file(&path, contents)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The files that match `pattern`, in alphabetical order.
    fn included(&self, pattern: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>, String> {
        let mut paths = vec![PathBuf::new()];
        for part in pattern.components() {
            let part = part.as_os_str().to_string_lossy();
            let mut longer = Vec::new();
            for directory in &paths {
                let names = self.matching(directory, &part)?;
                longer.extend(names.iter().map(|name| directory.join(name)));
            }
            if longer.len() > FILES_MAX {
                return Err(format!("{} matches more than {FILES_MAX} files", shown(pattern)));
            }
            paths = longer;
        }
        let read = |path: PathBuf| match self.machine.read(&path) {
            Ok(contents) => Ok((path, contents)),
            Err(why) => Err(format!("{} {why}", shown(&path))),
        };
        paths.into_iter().map(read).collect()
    }

    /// The names in `directory` that one part of a pattern stands for, as in a shell.
    fn matching(&self, directory: &Path, part: &str) -> Result<Vec<String>, String> {
        if !part.contains(['*', '?', '[']) {
            return Ok(vec![part.into()]);
        }
        let pattern = Pattern::new(part.replace("[!", "[^").as_bytes());
        let pattern = pattern.ok_or("the pattern is too long")?;
        let names = self.machine.list(directory);
        let mut names = names.map_err(|why| format!("{} {why}", shown(directory)))?;
        names.retain(|it| pattern.matches(it.as_bytes()));
        names.retain(|it| part.starts_with('.') || !it.starts_with('.'));
        names.sort();
        Ok(names)
    }
}

impl Directive {
    /// The only value.
    pub(crate) fn value(&self) -> Result<&[u8], String> {
        match &self.values[..] {
            [value] => Ok(value),
            _ => Err(self.complaint(
                "takes one value: quote one that has spaces, and give a comment its own line",
            )),
        }
    }

    /// The only value, as text.
    pub(crate) fn text(&self) -> Result<&str, String> {
        str::from_utf8(self.value()?).map_err(|_| self.complaint("has a value that is not UTF-8"))
    }

    /// The values, with spaces between them.
    pub(crate) fn joined(&self) -> String {
        String::from_utf8_lossy(&self.values.join(&b' ')).trim().into()
    }

    /// The sentence about a line that Redis would refuse too.
    pub(crate) fn complaint(&self, why: &str) -> String {
        format!("{}: `{}` {why}", self.place, printable(&self.name))
    }
}

/// The lines that are neither empty nor a comment, with their numbers.
pub(super) fn lines(text: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    let lines = text.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii).zip(1..);
    lines.filter(|(line, _)| !line.is_empty() && !line.starts_with(b"#"))
}

/// The words of a line that has no blanks at its ends.
fn split(mut line: &[u8]) -> Result<Vec<Vec<u8>>, &'static str> {
    let mut words = Vec::new();
    while !line.is_empty() {
        let is_end = |byte: &u8| byte.is_ascii_whitespace() || b"\"'".contains(byte);
        let end = line.iter().position(is_end).unwrap_or(line.len());
        let mut word = line[..end].to_vec();
        line = &line[end..];
        if let [quote @ (b'"' | b'\''), rest @ ..] = line {
            line = unquote(*quote, rest, &mut word).ok_or("has a quote that is not closed")?;
            if line.first().is_some_and(|byte| !byte.is_ascii_whitespace()) {
                return Err("has no space after a closing quote");
            }
        }
        words.push(word);
        line = line.trim_ascii_start();
    }
    Ok(words)
}

/// Appends the text up to the closing `quote` to `word`, and returns what follows.
fn unquote<'t>(quote: u8, mut text: &'t [u8], word: &mut Vec<u8>) -> Option<&'t [u8]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|it| it as u8);
    loop {
        text = match text {
            [b'\\', b'x', high, low, rest @ ..]
                if quote == b'"' && high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                word.push(digit(high)? << 4 | digit(low)?);
                rest
            }
            [b'\\', escaped, rest @ ..] if quote == b'"' || *escaped == quote => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => *other,
                });
                rest
            }
            [byte, rest @ ..] if *byte == quote => return Some(rest),
            [byte, rest @ ..] => {
                word.push(*byte);
                rest
            }
            [] => return None,
        };
    }
}

/// `path` without the parts that are a dot.
pub(super) fn tidy(path: &Path) -> PathBuf {
    path.components().filter(|part| *part != Component::CurDir).collect()
}

pub(super) fn shown(path: &Path) -> String {
    printable(&path.to_string_lossy())
}
