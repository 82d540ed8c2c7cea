//! Makes programs in a container trust the cluster's certificate as well as the CAs of their image.
//!
//! Most programs trust only the CA bundle that they are pointed to. So the container gets a bundle
//! with the CAs of its image, the machine and the cluster. An image's CAs are read once per node,
//! from a container that never starts.

use super::options::take_options;
use super::path_to_string;
use lote_shared::ca_bundle;
use std::path::Path;

/// The path of the CA bundle inside containers.
const BUNDLE_MOUNT_POINT: &str = "/mnt/batch/trust.pem";
/// The name of the CA bundle file in the attempt's private directory.
pub const BUNDLE_FILE: &str = "trust.pem";
/// The name of the file, in the attempt's private directory, with the environment variables that
/// point to the CA bundle.
const VARIABLES_FILE: &str = "authorities";

/// The script that builds the CA bundle. `$0` is the container runtime, `$1` to `${11}` are the
/// script's parameters, and the rest are the runtime's arguments. The work runs in a subshell, so
/// that it overwrites no variable of the task. Variables that the image sets are left out. If the
/// image cannot be inspected, no variables are set, and the runtime reports the error itself.
const BUILD_BUNDLE_SCRIPT: &str = r#"(
folder=$1 known=$2 images=$3 label=$4 image=$5 config=$6 login=$7 tls=$8 platform=$9 names=${10} inside=${11}
look() {
    "$0" ${config:+"$config"} image inspect --format '{{.Id}}{{range .Config.Env}}{{"\n"}}{{.}}{{end}}' "$image"
}
make() {
    "$0" ${config:+"$config"} create --network=none --label "$label" ${login:+"$login"} ${tls:+"$tls"} ${platform:+"$platform"} \
        "$image" true
}
made=
facts=$(look) || { made=$(make) && facts=$(look); }
: > "$folder/authorities"
: > "$folder/trust.pem"
if [ -n "$facts" ]; then
    id=${facts%%
*}
    list=$images/${id#sha256:}.pem
    if [ ! -e "$list" ] && made=${made:-$(make)}; then
        for path in /etc/ssl/certs/ca-certificates.crt /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem \
            /var/lib/ca-certificates/ca-bundle.pem /etc/ssl/cert.pem; do
            "$0" cp "$made:$path" - | tar -xOf - | head -c 8388608 > "$folder/image.pem"
            [ ! -s "$folder/image.pem" ] || break
        done
        mkdir -p "$images" && mv "$folder/image.pem" "$list"
    fi
    [ -e "$list" ] || list=/dev/null
    awk '/^-----BEGIN /{one=""; inside=1} inside{one=one $0 "\n"} /^-----END /{if (inside && !seen[one]++) printf "%s", one; inside=0}' \
        "$list" "$known" > "$folder/trust.pem"
    for name in $names; do
        case "
$facts" in
        *"
$name="*) ;;
        *) echo "$name=$inside" >> "$folder/authorities" ;;
        esac
    done
fi
chmod 644 "$folder/trust.pem"
[ -z "$made" ] || "$0" rm "$made" >&2
) 2>/dev/null
shift 11
exec "$0" "$@""#;

/// The locations of the CA bundles.
#[derive(Debug, Clone, Copy)]
pub struct CaBundlePaths<'a> {
    /// The CAs of the machine and the cluster.
    pub known: &'a Path,
    /// The node's cache of CA bundles, one per image.
    pub images: &'a Path,
}

/// The runtime's options for access to the image. Each is a single argument, or empty if not
/// needed.
#[derive(Debug, Default)]
pub struct RegistryAccess {
    /// Docker's `--config`.
    pub config: String,
    /// Podman's `--authfile`.
    pub login: String,
}

/// The options that give a container its CA bundle. They come first, so that the user's options
/// override them.
pub fn options(private_dir: &Path) -> [String; 4] {
    let volume =
        format!("{}:{BUNDLE_MOUNT_POINT}:ro", path_to_string(&private_dir.join(BUNDLE_FILE)));
    [
        "--env-file".to_owned(),
        path_to_string(&private_dir.join(VARIABLES_FILE)),
        "--volume".to_owned(),
        volume,
    ]
}

/// Wraps a call of the runtime in a script that builds the CA bundle first.
pub fn wrap_command(
    runtime_command: Vec<String>,
    bundles: CaBundlePaths<'_>,
    (private_dir, label, image): (&Path, &str, &str),
    access: RegistryAccess,
    run_options: &[String],
) -> Vec<String> {
    let option = |name: &str| {
        let values = take_options(&mut run_options.to_vec(), &[name], |_| true);
        values.last().map(|value| format!("{name}={value}")).unwrap_or_default()
    };
    let tls = option("--tls-verify");
    let platform = option("--platform");
    let names = ca_bundle::variables(bundles.known).map(|(name, _)| name).join(" ");

    let mut runtime_command = runtime_command.into_iter();
    let mut command = vec!["/bin/sh".to_owned(), "-c".to_owned(), BUILD_BUNDLE_SCRIPT.to_owned()];
    command.extend(runtime_command.next());
    command.extend([
        path_to_string(private_dir),
        path_to_string(bundles.known),
        path_to_string(bundles.images),
    ]);
    command.extend([
        label.to_owned(),
        image.to_owned(),
        access.config,
        access.login,
        tls,
        platform,
    ]);
    command.extend([names, BUNDLE_MOUNT_POINT.to_owned()]);
    command.extend(runtime_command);
    command
}
