//! Type-erased setting values, so that one loop can handle all settings.

use std::any::Any;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::panic::RefUnwindSafe;
use std::path::Path;
use std::sync::Arc;

use ringlane_cluster_types::keys::AuthKey;
use ringlane_types::users::Users;

/// The value of a limit that is not set.
pub(super) const NONE: &str = "none";

/// How a value is written on the command line and in the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueForm {
    /// A flag with an optional `=BOOL`; a boolean in the file. The value is a `bool`.
    Switch,
    /// A flag whose repetitions are counted; an integer in the file. The value is a `u8`.
    Repeated,
    /// An integer in the file.
    Integer,
    /// A string in the file.
    String,
    /// A string in the file; not necessarily UTF-8 as a flag. The value is a `PathBuf`.
    Path,
    /// A string, an integer or an array of these in the file.
    Text,
    /// As `Text`, with octal digits. An integer in the file may also have TOML's prefix `0o`.
    Octal,
    /// As `Text`, but the value of the flag may begin with a hyphen.
    Password,
    /// As `Text`, split at commas. Repeating the flag adds elements.
    List,
    /// A `List` whose elements are each a `Path`.
    PathList,
}

/// The I/O that some parsers need. The caller supplies it, since this crate does none.
#[derive(Clone, Copy, Debug)]
pub struct HostLookups {
    /// Resolves `host:port`.
    pub address: fn(&str) -> Option<SocketAddr>,
    /// Reads a file of users.
    pub users: fn(&Path) -> Result<Users, String>,
    /// Reads a file with a cluster key.
    pub key: fn(&Path) -> Result<AuthKey, String>,
}

impl HostLookups {
    /// For changes to a running node, which must not block on DNS or the disk.
    pub(super) const UNAVAILABLE: Self = Self {
        address: |text| text.parse().ok(),
        users: |_| Err("cannot be read while the node runs".into()),
        key: |_| Err("cannot be read while the node runs".into()),
    };
}

/// A parsed value of any setting.
#[derive(Clone, Debug)]
pub struct SettingValue {
    value: Arc<dyn AnyValue>,
    /// It was written as a number without a unit.
    is_plain: bool,
}

impl SettingValue {
    /// Wraps a value, whose type must be that of the setting's syntax: see [`ValueForm`].
    pub fn new<T: Any + Debug + PartialEq + Send + Sync>(value: T) -> Self {
        Self { value: Arc::new(value), is_plain: false }
    }

    /// The value, if it is a `u64` that was written without a unit.
    pub(super) fn plain_number(&self) -> Option<u64> {
        let value: &dyn Any = &*self.value;
        value.downcast_ref().copied().filter(|_| self.is_plain)
    }
}

impl PartialEq for SettingValue {
    fn eq(&self, other: &Self) -> bool {
        self.value.equals(&*other.value)
    }
}

trait AnyValue: Any + Debug + Send + Sync {
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: Any + Debug + PartialEq + Send + Sync> AnyValue for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }
}

/// How values of one kind are parsed and shown.
pub(super) struct Syntax<T> {
    pub form: ValueForm,
    /// The placeholder in `--help`, unless the row has its own.
    pub value_name: &'static str,
    /// An error is the rest of a sentence that begins with the setting and the value.
    pub parse: fn(&str, &HostLookups) -> Result<T, String>,
    pub format: fn(&T) -> String,
}

impl<T: Any + Clone> Syntax<T> {
    /// The value of a setting that takes one.
    pub fn one(&self, values: &[SettingValue]) -> T {
        self.all(values).pop().expect("a setting that is given has a value")
    }

    /// The elements of a list.
    pub fn all(&self, values: &[SettingValue]) -> Vec<T> {
        let typed = |value: &SettingValue| {
            let value: &dyn Any = &*value.value;
            value.downcast_ref::<T>().expect("the row's own syntax parsed the value").clone()
        };
        values.iter().map(typed).collect()
    }

    /// The text of a field's value.
    pub fn text(&self, value: Option<&T>) -> String {
        value.map_or_else(|| NONE.into(), self.format)
    }
}

/// A [`Syntax`] of any type.
pub(super) trait AnySyntax: Sync + RefUnwindSafe {
    fn form(&self) -> ValueForm;
    fn parse(&self, text: &str, host: &HostLookups) -> Result<SettingValue, String>;
}

impl<T: Any + Debug + PartialEq + Send + Sync> AnySyntax for Syntax<T> {
    fn form(&self) -> ValueForm {
        self.form
    }

    fn parse(&self, text: &str, host: &HostLookups) -> Result<SettingValue, String> {
        let is_plain = text.trim().bytes().all(|byte| byte.is_ascii_digit());
        (self.parse)(text, host).map(|value| SettingValue { is_plain, ..SettingValue::new(value) })
    }
}
