//! The interface through which a running node reloads its configuration file.

use crate::live::Assignment;

/// A configuration file. Its form is the command line's business.
pub trait SettingsFile: Send {
    /// The path of the file, for INFO.
    fn name(&self) -> String {
        String::new()
    }

    /// Reads it again and offers `accept` what has changed since that last agreed.
    ///
    /// # Errors
    /// Why the file cannot be used, in one sentence.
    fn read_again(
        &mut self,
        accept: &dyn Fn(FileChanges) -> Result<(), String>,
    ) -> Result<(), String>;
}

/// What has changed in a configuration file.
#[derive(Debug, Default)]
pub struct FileChanges {
    /// Settings that can change, with their values.
    pub live: Vec<Assignment>,
    /// The names of others.
    pub fixed: Vec<String>,
}
