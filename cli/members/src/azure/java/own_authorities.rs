//! Asks the JDK that a command will use for the authorities that it trusts. Java has only one trust
//! store, so Lote's has to repeat them.

use super::{STORE_PASSWORD, USERS_VARIABLES};
use anyhow::{Context, ensure};
use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Java uses the first of these files that exists.
const STORES: [&str; 2] = ["lib/security/jssecacerts", "lib/security/cacerts"];

/// Returns the certificates in PEM format, with other text between them.
pub(super) fn read(program: &Path) -> anyhow::Result<String> {
    let home = find_home(&find_launcher(program))?;
    let Some(store) = STORES.iter().map(|name| home.join(name)).find(|path| path.exists()) else {
        return Ok(String::new());
    };

    let list = |password_options: &[&str]| {
        let mut keytool = Command::new(home.join("bin/keytool"));
        keytool.args(["-J-XX:TieredStopAtLevel=1", "-list", "-rfc", "-keystore"]).arg(&store);
        run(keytool.args(password_options))
    };
    // If a store has another password, Java reads it without one.
    let listed = list(&["-storepass", STORE_PASSWORD]).or_else(|_| list(&[]))?;
    Ok(String::from_utf8_lossy(&listed.stdout).into_owned())
}

/// Returns the `java` that `program` is, or will start.
fn find_launcher(program: &Path) -> PathBuf {
    if program.ends_with("java") {
        return program.to_owned();
    }

    let variables: &[&str] = if program.ends_with("nextflow") {
        &["NXF_JAVA_HOME", "JAVA_HOME"]
    } else {
        &["JAVA_HOME"]
    };
    match variables.iter().filter_map(env::var_os).find(|home| !home.is_empty()) {
        Some(home) => Path::new(&home).join("bin/java"),
        None => PathBuf::from("java"),
    }
}

/// The launcher may be a version manager's script, so its path does not show the JDK.
fn find_home(launcher: &Path) -> anyhow::Result<PathBuf> {
    let shown = run(Command::new(launcher).args(["-XshowSettings:properties", "-version"]))?;
    String::from_utf8_lossy(&shown.stderr)
        .lines()
        .find_map(|line| line.trim_start().strip_prefix("java.home = "))
        .map(PathBuf::from)
        .with_context(|| format!("{} did not report its `java.home`", launcher.display()))
}

fn run(command: &mut Command) -> anyhow::Result<Output> {
    // The user's options could start an agent, or wait for a debugger.
    for name in USERS_VARIABLES {
        command.env_remove(name);
    }

    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("could not start {program}"))?;
    ensure!(output.status.success(), "{program} failed ({})", output.status);
    Ok(output)
}
