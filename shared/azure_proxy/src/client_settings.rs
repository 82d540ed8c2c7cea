//! The variables and files that make a program use the proxy and trust its authority.

use hyper_util::client::proxy::matcher::Matcher;
use lote_shared::ca_bundle;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Programs differ in the case that they read.
pub const PROXY_VARIABLES: [&str; 2] = ["https_proxy", "HTTPS_PROXY"];
pub const NO_PROXY_VARIABLES: [&str; 2] = ["no_proxy", "NO_PROXY"];
pub const WGETRC_VARIABLE: &str = "WGETRC";
/// Without this variable, the `fetch` and the `https` module of Node.js ignore the proxy.
const NODE_PROXY_SWITCH: &str = "NODE_USE_ENV_PROXY";
/// The Node.js SDK sends plain HTTP to `HTTPS_PROXY` too, unless the host is exempt.
const LOOPBACK_HOSTS: &str = "localhost,127.0.0.1";

/// The variables that name the proxy. `exempt_hosts` is the user's own value of `NO_PROXY`.
pub(crate) fn proxy_variables(url: &str, exempt_hosts: &str) -> Vec<(&'static str, String)> {
    let exempt_hosts = match exempt_hosts {
        "" => LOOPBACK_HOSTS.to_owned(),
        hosts => format!("{hosts},{LOOPBACK_HOSTS}"),
    };

    let proxy = PROXY_VARIABLES.map(|name| (name, url.to_owned()));
    let no_proxy = NO_PROXY_VARIABLES.map(|name| (name, exempt_hosts.clone()));
    let switch = (NODE_PROXY_SWITCH, "1".to_owned());
    proxy.into_iter().chain(no_proxy).chain([switch]).collect()
}

/// Like [`proxy_variables`], but leaves Node.js to a user who has set its switch. The switch also
/// makes Node.js obey `http_proxy`, which some programs must not.
pub fn proxy_variables_for_user(
    url: &str,
    exempt_hosts: &str,
    user_has_set: impl Fn(&str) -> bool,
) -> Vec<(&'static str, String)> {
    let mut variables = proxy_variables(url, exempt_hosts);
    variables.retain(|(name, _)| *name != NODE_PROXY_SWITCH || !user_has_set(name));
    variables
}

/// Whether this value of `NO_PROXY` makes programs bypass the proxy for `host`.
pub fn is_exempt(host: &str, exempt_hosts: &str) -> bool {
    let rules = Matcher::builder().https("http://proxy").no(exempt_hosts).build_lossy();
    format!("https://{host}").parse().is_ok_and(|url| rules.intercept(&url).is_none())
}

/// The files in which programs find the authorities to trust.
#[derive(Debug, Clone)]
pub struct TrustFiles {
    pub bundle: PathBuf,
    /// wget reads the bundle's path only from a file of settings.
    wgetrc: PathBuf,
}

impl TrustFiles {
    pub fn in_folder(folder: &Path) -> TrustFiles {
        TrustFiles { bundle: folder.join("trust.pem"), wgetrc: folder.join("wgetrc") }
    }

    /// Writes both files. The bundle also gets the machine's authorities.
    pub fn write(&self, authorities: &str, wget_settings: &str) -> io::Result<()> {
        self.write_for(self, authorities, wget_settings)
    }

    /// Like [`TrustFiles::write`], for programs in a container that see the files as `inside`.
    pub fn write_for(
        &self,
        inside: &TrustFiles,
        authorities: &str,
        wget_settings: &str,
    ) -> io::Result<()> {
        let settings = format!("{wget_settings}\nca_certificate = {}\n", inside.bundle.display());
        fs::write(&self.wgetrc, settings)?;
        fs::set_permissions(&self.wgetrc, Permissions::from_mode(0o644))?;

        ca_bundle::write(&self.bundle, authorities)
    }

    /// The variables that name the bundle.
    pub fn bundle_variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = ca_bundle::variables(&self.bundle).to_vec();
        variables.push(("CURL_CA_BUNDLE", self.bundle.display().to_string()));
        variables
    }

    /// The variables that name either file.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        let mut variables = self.bundle_variables();
        variables.push((WGETRC_VARIABLE, self.wgetrc.display().to_string()));
        variables
    }
}
