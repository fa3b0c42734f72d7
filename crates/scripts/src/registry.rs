//! The registry of a node's scripts and function libraries.
//!
//! Scripts are a cache: the oldest are evicted, and clients resend a script when they get NOSCRIPT.
//! Libraries stay until they are deleted, so new libraries are rejected at the limit instead.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;

use crate::code::{Code, Digest, FunctionFacts};

/// Maximum scripts cached by EVAL, and by SCRIPT LOAD.
const SCRIPTS_MAX: [usize; 2] = [500, 4096];
/// Maximum bytes of source in each of the two caches.
const SCRIPT_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes and functions of all libraries: they are listed and dumped in one go.
const LIBRARY_BYTES_MAX: usize = 1 << 20;
const FUNCTIONS_MAX: usize = 1024;

/// The numbers of scripts, libraries and functions on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptCounts {
    /// Cached scripts.
    pub scripts: usize,
    /// Libraries.
    pub libraries: usize,
    /// Functions of all libraries.
    pub functions: usize,
    /// Bytes of source of scripts and libraries.
    pub bytes: usize,
    /// The approximate memory of the Lua interpreters.
    pub interpreter_bytes: usize,
}

/// A library and its functions.
#[derive(Debug)]
pub(crate) struct Library {
    pub(crate) code: Code,
    pub(crate) functions: Vec<FunctionFacts>,
}

/// The treatment of existing libraries when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Keeps existing libraries; a name conflict is an error.
    Append,
    /// Replaces existing libraries of the same name.
    Replace,
    Flush,
}

/// Scripts of one kind, the oldest first.
#[derive(Debug, Default)]
struct Cache {
    scripts: HashMap<Digest, Code>,
    order: VecDeque<Digest>,
    bytes: usize,
}

impl Cache {
    fn remove(&mut self, digest: &Digest) {
        if let Some(code) = self.scripts.remove(digest) {
            self.bytes -= code.text.len();
            let at = self.order.iter().position(|other| other == digest);
            self.order.remove(at.expect("each is in the order"));
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Registry {
    /// The scripts from EVAL, and from SCRIPT LOAD. Separate, so that EVAL evicts no loaded script.
    caches: [Cache; 2],
    pub(crate) libraries: BTreeMap<Vec<u8>, Arc<Library>>,
    /// Maps each lower-case function name to its library and its index there.
    functions: HashMap<Vec<u8>, (Arc<Library>, usize)>,
}

impl Registry {
    pub(crate) fn script(&self, digest: &Digest) -> Option<&Code> {
        self.caches.iter().find_map(|cache| cache.scripts.get(digest))
    }

    /// Caches a script. Returns false if the script is known.
    pub(crate) fn add_script(&mut self, code: &Code, is_loaded: bool) -> bool {
        let digest: Digest = code.name().try_into().expect("scripts are named by digests");
        if is_loaded {
            self.caches[0].remove(&digest);
        }
        if self.script(&digest).is_some() {
            return false;
        }
        let cache = &mut self.caches[usize::from(is_loaded)];
        cache.bytes += code.text.len();
        cache.scripts.insert(digest, code.clone());
        cache.order.push_back(digest);
        while cache.bytes > SCRIPT_BYTES_MAX
            || cache.order.len() > SCRIPTS_MAX[usize::from(is_loaded)]
        {
            cache.remove(&{ cache.order[0] });
        }
        true
    }

    pub(crate) fn remove_script(&mut self, digest: &[u8]) {
        if let Ok(digest) = digest.try_into() {
            self.caches.iter_mut().for_each(|cache| cache.remove(digest));
        }
    }

    /// The scripts of SCRIPT LOAD and the libraries, each with whether it is a library.
    pub(crate) fn loaded(&self) -> impl Iterator<Item = (bool, &Code)> {
        let scripts = self.caches[1].scripts.values().map(|code| (false, code));
        scripts.chain(self.libraries.values().map(|library| (true, &library.code)))
    }

    pub(crate) fn flush_scripts(&mut self) {
        self.caches = Default::default();
    }

    pub(crate) fn function(&self, name: &[u8]) -> Option<&(Arc<Library>, usize)> {
        self.functions.get(&name.to_ascii_lowercase())
    }

    /// Adds all of these libraries, or none. The error is meant for the client.
    pub(crate) fn add_libraries(
        &mut self,
        added: Vec<Library>,
        policy: Policy,
    ) -> Result<(), String> {
        let mut libraries =
            if policy == Policy::Flush { BTreeMap::new() } else { self.libraries.clone() };
        for library in added {
            let name = library.code.name().to_vec();
            if libraries.insert(name.clone(), Arc::new(library)).is_some()
                && policy == Policy::Append
            {
                return Err(format!("ERR Library '{}' already exists", name.escape_ascii()));
            }
        }
        let mut functions = HashMap::new();
        for library in libraries.values() {
            for (number, FunctionFacts { name, .. }) in library.functions.iter().enumerate() {
                let place = (Arc::clone(library), number);
                if functions.insert(name.to_ascii_lowercase().into_bytes(), place).is_some() {
                    return Err(format!("ERR Function {name} already exists"));
                }
            }
        }
        let bytes: usize = libraries.values().map(|library| library.code.text.len()).sum();
        if bytes > LIBRARY_BYTES_MAX || functions.len() > FUNCTIONS_MAX {
            return Err(format!(
                "OOM libraries have at most 1 MiB and {FUNCTIONS_MAX} functions in all"
            ));
        }
        (self.libraries, self.functions) = (libraries, functions);
        Ok(())
    }

    /// Deletes a library and its functions. Returns false if it does not exist.
    pub(crate) fn delete_library(&mut self, name: &[u8]) -> bool {
        self.functions.retain(|_, (library, _)| library.code.name() != name);
        self.libraries.remove(name).is_some()
    }

    pub(crate) fn flush_libraries(&mut self) {
        (self.libraries, self.functions) = Default::default();
    }

    pub(crate) fn counts(&self) -> ScriptCounts {
        let library_bytes = self.libraries.values().map(|library| library.code.text.len());
        ScriptCounts {
            scripts: self.caches.iter().map(|cache| cache.scripts.len()).sum(),
            libraries: self.libraries.len(),
            functions: self.functions.len(),
            bytes: library_bytes.chain(self.caches.iter().map(|cache| cache.bytes)).sum(),
            interpreter_bytes: 0,
        }
    }
}
