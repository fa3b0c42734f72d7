//! The locations of the server binary, the repository and temporary files.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The server under test: `RINGLANE_BINARY`, or the binary that Cargo built with this test.
pub fn binary() -> String {
    std::env::var("RINGLANE_BINARY").unwrap_or_else(|_| {
        let path = profile_dir().join("ringlane");
        assert!(path.exists(), "{} is missing: run the tests with --workspace", path.display());
        path.display().to_string()
    })
}

/// The directory of the binaries and examples that Cargo built with this test, such as `target/debug`.
pub fn profile_dir() -> PathBuf {
    // Cargo puts a test into PROFILE/build/PACKAGE/HASH/out.
    let test = std::env::current_exe().expect("the path of the test executable");
    test.ancestors().nth(5).expect("Cargo has built the test").to_owned()
}

/// The root directory of the repository.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is in crates/")
}

/// Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    repository().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// An empty directory under `target/tmp`. No two tests may use the same `name`.
pub fn scratch_dir(name: &str) -> PathBuf {
    let path = target().join("tmp").join(name);
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => panic!("{}: {error}", path.display()),
        _ => fs::create_dir_all(&path).expect("the target directory is writable"),
    }
    path
}

/// Writes a file with mode 0600 under `target/tmp`. No two tests may use the same `name`.
pub fn private_file(name: &str, contents: &str) -> PathBuf {
    let directory = target().join("tmp");
    fs::create_dir_all(&directory).expect("the target directory is writable");
    let path = directory.join(name);
    fs::write(&path, contents).expect("the target directory is writable");
    fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("the test owns the file");
    path
}

/// Opens a file that all of this user's test processes share, whichever checkout they run in.
pub(crate) fn shared_file(name: &str) -> File {
    let user = rustix::process::getuid().as_raw();
    let directory = std::env::temp_dir().join(format!("ringlane-tests-{user}"));
    fs::create_dir_all(&directory).expect("the temporary directory is writable");
    let path = directory.join(name);
    let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
    file.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
