use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::Error;
use crate::random::random;
use crate::system;

/// A temporary folder that is removed when dropped.
///
/// A watchdog also removes the folder when this process ends, even if the value is stored in a
/// `static` or the process is killed.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
}

impl Folder {
    /// Creates a folder whose name starts with `name`.
    ///
    /// The first call also raises this process's limit on open files, which is low on macOS.
    pub fn create(name: &str) -> Result<Self, Error> {
        static NEXT: AtomicU64 = AtomicU64::new(0);

        // A name with slashes could point outside the root folder that the watchdog removes.
        let name = name.replace(std::path::is_separator, "-");
        let path = root()?.join(format!("{name}-{}", NEXT.fetch_add(1, Ordering::Relaxed)));
        fs::create_dir(&path).map_err(Error::io(format!("creating {}", path.display())))?;
        Ok(Self { path })
    }

    /// Returns the path of the folder.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // If this fails, the watchdog removes the rest when the process ends.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// The parent of all temporary folders of this process. A watchdog removes it after the process
/// ends.
#[derive(Debug)]
struct Root {
    path: PathBuf,
    // Nothing is written to this pipe; the watchdog waits for it to close. The kernel closes it
    // when this process ends, even by SIGKILL. Servers do not inherit it.
    _lifeline: ChildStdin,
}

fn root() -> Result<PathBuf, Error> {
    static ROOT: Mutex<Option<Root>> = Mutex::new(None);

    let mut root = ROOT.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if let Some(root) = &*root {
        return Ok(root.path.clone());
    }
    system::raise_open_file_limit();
    let path = create_root().map_err(Error::io("creating a temporary folder"))?;
    let lifeline = start_watchdog(&path).map_err(Error::io("starting the watchdog"))?;
    Ok(root.insert(Root { path, _lifeline: lifeline }).path.clone())
}

fn create_root() -> io::Result<PathBuf> {
    loop {
        let name = format!("zklock-testkit-{}-{:016x}", std::process::id(), random());
        match system::create_temporary_folder(&name) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            created => return created,
        }
    }
}

fn start_watchdog(root: &Path) -> io::Result<ChildStdin> {
    let mut watchdog =
        system::watchdog(root)?.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    watchdog.stdin.take().ok_or_else(|| io::ErrorKind::BrokenPipe.into())
}
