//! Makes programs in a container trust the cluster's certificate as well as the CAs of their image.
//!
//! Most programs trust only the CA bundle that they are pointed to. So the container gets a bundle
//! with the CAs of its image, the machine and the cluster. An image that names a bundle of its own
//! has chosen whom to trust, and gains only the authority of the task's proxy. An image's files are
//! read once per node.

use super::image_script::ImageStep;
use super::options::option_values;
use super::path_to_string;
use crate::attempt::registry_auth::write_private;
use lote_azure_proxy::client_settings::TrustFiles;
use lote_shared::ca_bundle;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The CA bundle, in the attempt's private directory and inside containers.
const BUNDLE_FILE: &str = "trust.pem";
const BUNDLE_MOUNT_POINT: &str = "/mnt/batch/trust.pem";
/// The extended copies of the bundles that the image names, in the same two places.
const COPIES_FOLDER: &str = "image-trust";
const COPIES_MOUNT_POINT: &str = "/mnt/batch/image-trust";
/// The file in the private directory with the variables that point to the bundles.
const VARIABLES_FILE: &str = "authorities";

/// Writes the bundle, and points those of `$names` to it that the image does not set.
const BUNDLE_SCRIPT: &str = r#"
cache_first_file() {
    cached=$1
    shift
    [ ! -e "$cached" ] && need_container || return
    for path; do
        runtime cp $follow_links "$container:$path" - | tar -xOf - | head -c 8388608 > "$bundle.new"
        [ ! -s "$bundle.new" ] || break
    done
    mkdir -p "$images" && mv "$bundle.new" "$cached"
}
certificates() {
    for file; do head -c 8388608 "$file"; echo; done | awk '
        /^-----BEGIN / { one = ""; inside = 1 }
        inside { one = one $0 "\n" }
        /^-----END / { if (inside && !seen[one]++) printf "%s", one; inside = 0 }'
}
image_setting() { printf '%s\n' "$image_variables" | grep -m 1 "^$1="; }

cache_first_file "$images/$image_id.pem" /etc/ssl/certs/ca-certificates.crt \
    /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem /var/lib/ca-certificates/ca-bundle.pem \
    /etc/ssl/cert.pem
certificates "$images/$image_id.pem" "$known" > "$bundle"
for name in $names; do
    image_setting "$name" >&2 || echo "$name=$inside" >> "$variables"
done
"#;

/// Follows [`BUNDLE_SCRIPT`], and extends the bundles that the image names. `"$@"` are the task's
/// volumes, which may hide the image's file. The proxy's authority is the last one in `$known`.
const PROXY_SCRIPT: &str = r#"
for name in $names; do
    named=$(image_setting "$name")
    named=${named#*=}
    case $named in '' | [!/]* | */../*) continue ;; esac

    own=$images/$image_id-$name.pem
    cache_first_file "$own" "$named"
    for volume; do
        target=${volume#*:}
        target=${target%%:*}
        target=${target%/}
        case $named in "$target" | "$target"/*) own=${volume%%:*}${named#"$target"} ;; esac
    done
    [ -f "$own" ] && [ -s "$own" ] || continue

    {
        certificates "$own"
        awk '/^-----BEGIN / { last = "" } { last = last $0 "\n" }
            END { printf "%s", last }' "$known"
    } > "$copies/$name.pem" && chmod 644 "$copies/$name.pem" &&
        echo "$name=$inside/$name.pem" >> "$variables"
done
"#;

/// The locations of the CA bundles.
#[derive(Debug, Clone, Copy)]
pub struct CaBundlePaths<'a> {
    /// The CAs of the machine and the cluster.
    pub known: &'a Path,
    /// The node's cache of CA bundles, one per image.
    pub images: &'a Path,
}

/// Creates the empty files that the steps fill, and returns the options that give them to a
/// container. These must come first, so that the task's variables and options override them.
pub(super) fn prepare(private_dir: &Path) -> io::Result<Vec<String>> {
    let variables = private_dir.join(VARIABLES_FILE);
    write_private(&variables, "")?;

    let bundle = private_dir.join(BUNDLE_FILE);
    write_private(&bundle, "")?;
    fs::set_permissions(&bundle, Permissions::from_mode(0o644))?;

    let copies = private_dir.join(COPIES_FOLDER);
    fs::create_dir_all(&copies)?;
    fs::set_permissions(&copies, Permissions::from_mode(0o755))?;

    Ok(vec![
        format!("--env-file={}", variables.display()),
        format!("--volume={}:{BUNDLE_MOUNT_POINT}:ro", bundle.display()),
        format!("--volume={}:{COPIES_MOUNT_POINT}:ro", copies.display()),
    ])
}

pub(super) fn bundle_step(paths: CaBundlePaths, private_dir: &Path, is_podman: bool) -> ImageStep {
    // podman follows links without being asked, and lacks the option.
    let follow_links = if is_podman { "" } else { "--follow-link" };

    ImageStep {
        variables: vec![
            ("names", ca_bundle::variables(paths.known).map(|(name, _)| name).join(" ")),
            ("known", path_to_string(paths.known)),
            ("images", path_to_string(paths.images)),
            ("variables", path_to_string(&private_dir.join(VARIABLES_FILE))),
            ("bundle", path_to_string(&private_dir.join(BUNDLE_FILE))),
            ("inside", BUNDLE_MOUNT_POINT.to_owned()),
            ("follow_links", follow_links.to_owned()),
        ],
        arguments: Vec::new(),
        script: BUNDLE_SCRIPT,
    }
}

/// The step reads the volumes of `confined_options` with the worker's rights.
pub(super) fn proxy_step(
    proxy: &TrustFiles,
    private_dir: &Path,
    confined_options: &[String],
) -> ImageStep {
    let names: Vec<&str> = proxy.bundle_variables().into_iter().map(|(name, _)| name).collect();
    let mut volumes = option_values(confined_options, &["--volume", "-v"]);
    volumes.retain(|volume| volume.starts_with('/') && volume.contains(':'));

    ImageStep {
        variables: vec![
            ("names", names.join(" ")),
            ("copies", path_to_string(&private_dir.join(COPIES_FOLDER))),
            ("inside", COPIES_MOUNT_POINT.to_owned()),
        ],
        arguments: volumes,
        script: PROXY_SCRIPT,
    }
}
