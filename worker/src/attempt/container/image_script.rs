//! Wraps a call of the runtime in a script, for the preparations that depend on the image.
//!
//! The image may have to be pulled first. So this work belongs to the attempt's process, which the
//! keeper can end, and not to the worker. If the image cannot be inspected, the steps are skipped,
//! and the runtime reports the error itself.

use super::options::option_values;
use lote_types::parse::shell::quote_for_shell;

/// The user's options that decide whether and how an image is pulled.
const PULL_OPTIONS: [&str; 7] =
    ["--arch", "--authfile", "--cert-dir", "--creds", "--platform", "--pull", "--tls-verify"];
/// The variables that a shell sets when it starts.
const SHELL_VARIABLES: [&str; 4] = ["IFS", "OLDPWD", "OPTIND", "PWD"];

/// Sets `$image_id`, `$image_user` and `$image_variables` for the steps. `need_container` sets
/// `$container` to one that never starts, from which a step can copy files.
const INSPECT_SCRIPT: &str = r#"
inspect() {
    runtime image inspect --format \
        '{{.ID}}{{"\n"}}{{.Config.User}}{{range .Config.Env}}{{"\n"}}{{.}}{{end}}' -- "$image"
}
need_container() { [ -n "$container" ] || container=$(create); }
container=
trap '[ -z "$container" ] || runtime rm --volumes "$container" >&2' EXIT

facts=$(inspect) || { need_container && facts=$(inspect); } || exit
image_id=$(printf '%s\n' "$facts" | sed -n '1{s/^sha256://;p;}')
image_user=$(printf '%s\n' "$facts" | sed -n 2p)
image_variables=$(printf '%s\n' "$facts" | sed 1,2d)
"#;

/// A part of the script. The words that it prints become options of the container.
pub(super) struct ImageStep {
    pub variables: Vec<(&'static str, String)>,
    /// The value of `"$@"`.
    pub arguments: Vec<String>,
    pub script: &'static str,
}

impl ImageStep {
    fn text(&self) -> String {
        let mut text = format!("set -- {}\n", quote_for_shell(&self.arguments));
        for (name, value) in &self.variables {
            text += &format!("{name}={}\n", quote(value));
        }
        text + self.script
    }
}

pub(super) struct ImageScript<'a> {
    /// The runtime, and its options that precede a command.
    pub runtime: Vec<String>,
    pub image: &'a str,
    /// The options of the container that is created to pull or read the image.
    pub create_options: Vec<String>,
    pub steps: Vec<ImageStep>,
}

impl ImageScript<'_> {
    /// Returns the command that performs the steps, and then becomes the runtime's `run`.
    pub fn command(self, run_arguments: Vec<String>) -> Vec<String> {
        if self.steps.is_empty() {
            return [self.runtime, vec!["run".to_owned()], run_arguments].concat();
        }

        let runtime = quote_for_shell(&self.runtime);
        let image = quote(self.image);
        let create_options = quote_for_shell(&self.create_options);
        let steps: String = self.steps.iter().map(ImageStep::text).collect();
        // The subshell keeps the script's variables from replacing the task's.
        let script = format!(
            r#"runtime() {{ {runtime} "$@"; }}
create() {{ runtime create --network=none {create_options} -- "$image" true; }}
prepare() (
image={image}{INSPECT_SCRIPT}{steps})
exec {runtime} run $(prepare 2>/dev/null) "$@""#
        );

        let shell = ["/bin/sh", "-c", &script, "sh"].map(str::to_owned);
        shell.into_iter().chain(run_arguments).collect()
    }
}

pub(super) fn pull_options(user_options: &[String]) -> Vec<String> {
    let last = |name: &&str| {
        let value = option_values(user_options, &[name]).pop()?;
        // `--tls-verify` needs no value, so the next word may be another option.
        (!value.starts_with('-')).then(|| format!("{name}={value}"))
    };
    PULL_OPTIONS.iter().filter_map(last).collect()
}

/// Whether the script's shell passes this variable on unchanged. It drops names such as `a.b`.
pub(super) fn keeps_variable(name: &str) -> bool {
    name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit())
        && !SHELL_VARIABLES.contains(&name)
}

fn quote(word: &str) -> String {
    quote_for_shell(&[word.to_owned()])
}
