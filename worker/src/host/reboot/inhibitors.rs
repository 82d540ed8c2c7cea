//! Asks systemd whether a program, such as a package upgrade, forbids a shutdown.
//!
//! The worker has to ask, because `systemctl reboot` ignores inhibitors when root runs it.

use serde::Deserialize;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

/// These exist while systemd and D-Bus run. Without either, no program can hold an inhibitor.
const PREREQUISITES: [&str; 2] = ["/run/systemd/system", "/run/dbus/system_bus_socket"];
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The answer of `ListInhibitors`, as `busctl` prints it.
#[derive(Deserialize)]
struct Answer {
    data: (Vec<Inhibitor>,),
}

/// The fields are in the order of the answer.
#[derive(Deserialize)]
struct Inhibitor {
    /// The inhibited actions, separated by colons.
    what: String,
    who: String,
    why: String,
    mode: String,
    _user: u32,
    process: u32,
}

/// Fails with the reason if the machine must not reboot, or if that cannot be found out.
pub(super) async fn check() -> Result<(), String> {
    if !PREREQUISITES.iter().all(|path| Path::new(path).exists()) {
        return Ok(());
    }

    let unknown = |error| {
        format!("its worker could not ask systemd whether a program is blocking shutdown: {error}")
    };
    let answer = list().await.map_err(unknown)?;
    match describe_blocker(&answer).map_err(|error| unknown(error.to_string()))? {
        Some(blocker) => {
            Err(format!("{blocker} is blocking shutdown; try again when that process has finished"))
        }
        None => Ok(()),
    }
}

async fn list() -> Result<Vec<u8>, String> {
    let mut command = Command::new("busctl");
    command.args(["--json=short", "call", "org.freedesktop.login1", "/org/freedesktop/login1"]);
    command.args(["org.freedesktop.login1.Manager", "ListInhibitors"]);

    let output = tokio::time::timeout(ANSWER_TIMEOUT, command.kill_on_drop(true).output()).await;
    let output = output.map_err(|_| "busctl timed out")?.map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(output.stdout)
}

/// Names the first inhibitor that blocks a shutdown. systemd itself waits for those that only
/// delay it.
fn describe_blocker(answer: &[u8]) -> serde_json::Result<Option<String>> {
    let Answer { data: (inhibitors,) } = serde_json::from_slice(answer)?;

    let blocker = inhibitors.into_iter().find(|inhibitor| {
        inhibitor.mode == "block" && inhibitor.what.split(':').any(|action| action == "shutdown")
    });
    Ok(blocker.map(|it| format!("{} (process {}: {})", it.who, it.process, it.why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn blocker(inhibitors: &str) -> Option<String> {
        let answer = format!(r#"{{"type":"a(ssssuu)","data":[[{inhibitors}]]}}"#);
        describe_blocker(answer.as_bytes()).unwrap()
    }

    #[test]
    fn only_a_lock_that_blocks_a_shutdown_counts() {
        let delay = r#"["shutdown","Unattended Upgrades","Stop upgrades","delay",0,7]"#;
        let key = r#"["handle-power-key:sleep","ann","GNOME","block",1000,8]"#;
        let apt = r#"["sleep:shutdown","APT","installing packages","block",0,9]"#;

        assert_eq!(blocker(""), None);
        assert_eq!(blocker(&format!("{delay},{key}")), None);
        assert_eq!(
            blocker(&format!("{delay},{apt}")).as_deref(),
            Some("APT (process 9: installing packages)")
        );
    }
}
