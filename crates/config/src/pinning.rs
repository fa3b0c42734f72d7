//! The setting for CPU pinning: whether each core's thread is bound to its CPU.

/// The values of `--pin`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pinning {
    /// A core is pinned, except while it has to wait for its CPU.
    #[default]
    Auto,
    /// A core is always pinned.
    On,
    /// The kernel places the cores.
    Off,
}

impl Pinning {
    /// Each value with its name.
    pub const NAMES: [(&str, Self); 3] =
        [("auto", Self::Auto), ("on", Self::On), ("off", Self::Off)];
}
