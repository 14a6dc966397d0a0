use std::env;
use std::path::PathBuf;

use crate::system::is_executable;

/// Finds an executable with one of the given names. Searches the folders in `first`, then `PATH`,
/// and then the `sbin` folders, which are usually only in root's `PATH`.
pub(crate) fn find_program(names: &[&str], first: &[PathBuf]) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = first
        .iter()
        .cloned()
        .chain(env::split_paths(&path))
        .chain(["/usr/local/sbin", "/usr/sbin", "/sbin"].map(PathBuf::from));
    folders
        .flat_map(|folder| names.iter().map(move |name| folder.join(name)))
        .find(|file| is_executable(file))
}
