//! A CA bundle with this machine's trusted CAs and the cluster's CA.
//!
//! A program usually trusts only its configured bundle, so with the cluster's CA alone it would
//! reject every other site.

use crate::atomic_file;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The maximum plausible size of a CA bundle.
const BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The common name of every cluster's CA.
pub const CLUSTER_AUTHORITY_NAME: &str = "Lote cluster authority";

/// The file with the CAs that this machine trusts: `SSL_CERT_FILE`, or the system's bundle.
pub fn machine_file() -> Option<PathBuf> {
    let file = openssl_probe::probe().cert_file?;
    fs::metadata(&file).is_ok_and(|metadata| metadata.len() <= BYTES_MAX).then_some(file)
}

/// Writes the CA bundle as a world-readable file. `authority` is the cluster's CA certificate in
/// PEM format.
pub fn write(path: &Path, authority: &str) -> io::Result<()> {
    let mut text = match machine_file().filter(|file| file != path) {
        Some(file) => String::from_utf8_lossy(&fs::read(file)?).into_owned(),
        None => String::new(),
    };

    // Add only the missing certificates: the user's variables may point to a bundle that already
    // has some of them.
    for certificate in authority.split_inclusive("-----END CERTIFICATE-----\n") {
        if text.contains(certificate.trim()) {
            continue;
        }
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(certificate);
    }

    atomic_file::replace(path, text.as_bytes(), 0o644)
}

/// Reads a bundle, unless it is implausibly large.
pub fn read(path: &Path) -> io::Result<String> {
    if fs::metadata(path)?.len() > BYTES_MAX {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// The variables by which programs find the bundle: Python's requests, Node.js, and programs that
/// follow OpenSSL's convention (Go, .NET, Python's ssl, curl).
pub fn variables(path: &Path) -> [(&'static str, String); 3] {
    ["REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"]
        .map(|name| (name, path.display().to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machines_authorities_stay() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("trust.pem");
        let ours = "-----BEGIN CERTIFICATE-----\nours\n-----END CERTIFICATE-----\n";
        write(&path, ours).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.ends_with(ours));
        let known =
            openssl_probe::probe().cert_file.map(|known| fs::read_to_string(known).unwrap());
        assert!(text.starts_with(&known.unwrap_or_default()));
        write(&path, ours).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }
}
