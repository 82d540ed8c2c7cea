//! The sockets in the keeper's directory.

use std::fs::File;
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

/// Returns a socket path that fits the 108-byte address limit, however deep the directory lies. A
/// long path goes through the directory's descriptor, which the caller must keep open.
pub fn socket_path(directory: &Path, name: &str) -> io::Result<(PathBuf, Option<File>)> {
    let path = directory.join(name);
    if path.as_os_str().len() < 100 {
        return Ok((path, None));
    }

    let handle = File::open(directory)?;
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&handle);
    Ok((PathBuf::from(format!("/proc/self/fd/{descriptor}/{name}")), Some(handle)))
}

pub fn listen(directory: &Path, name: &str) -> io::Result<UnixListener> {
    let (path, _directory) = socket_path(directory, name)?;
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    UnixListener::bind(path)
}
