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
    let blocked = ask_logind(&["get-property"], "BlockInhibited").await.map_err(unknown)?;
    if !includes_shutdown(&String::from_utf8_lossy(&blocked)) {
        return Ok(());
    }

    // Only the program's name needs JSON, which `busctl` lacks before systemd 240.
    let list = ask_logind(&["--json=short", "call"], "ListInhibitors").await;
    let blocker = list.ok().and_then(|list| describe_blocker(&list).ok()?);
    let blocker = blocker.as_deref().unwrap_or("a program that `systemd-inhibit --list` shows");
    Err(format!("{blocker} is blocking shutdown; try again when that process has finished"))
}

/// Reads a list such as `sleep:shutdown`, which `busctl` prints in quotes.
fn includes_shutdown(actions: &str) -> bool {
    actions.split([':', '"']).any(|action| action == "shutdown")
}

async fn ask_logind(verb: &[&str], member: &str) -> Result<Vec<u8>, String> {
    let mut command = Command::new("busctl");
    command.args(verb).args(["org.freedesktop.login1", "/org/freedesktop/login1"]);
    command.args(["org.freedesktop.login1.Manager", member]);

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

    let blocker = inhibitors
        .into_iter()
        .find(|inhibitor| inhibitor.mode == "block" && includes_shutdown(&inhibitor.what));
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

    #[test]
    fn the_blocked_actions_are_read_without_json() {
        assert!(includes_shutdown("s \"shutdown\"\n"));
        assert!(includes_shutdown("s \"shutdown:sleep\"\n"));
        assert!(!includes_shutdown("s \"handle-power-key\"\n"));
        assert!(!includes_shutdown("s \"\"\n"));
    }
}
