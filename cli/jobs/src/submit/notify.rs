//! `--notify`: a single-task job that starts when the submitted job ends, on the same pool and as
//! the same user.

use anyhow::{Context, ensure};
use lote_api::job_control::submission::Notification;
use lote_types::model::EnvironmentSetting;

/// This metadata item of a notification job names the job that it reports on.
pub use lote_types::model::NOTIFY_METADATA as METADATA;
/// This variable can replace `--notify`. A chat's webhook URL is a secret, and every user of a
/// machine can read arguments.
pub const VARIABLE: &str = "LOTE_NOTIFY";
/// Posts the result in the JSON format of chat webhooks. The text has only job names and numbers,
/// so it needs no escaping. A redirect is a failure: following it could drop the text, or send it to
/// another server.
const POST_SCRIPT: &str = r#"text="{\"text\": \"$LOTE_AFTER\"}"
if command -v curl >/dev/null; then
    answer=$(printf 'url = "%s"\n' "$LOTE_NOTIFY" |
    curl -gsS -m 30 -w ' %{http_code}' -H 'Content-Type: application/json' --data "$text" --config -) || exit
    printf '%s\n' "${answer% *}"
    case ${answer##* } in
        2??) ;;
        3??) echo "the webhook redirects (HTTP ${answer##* }); give --notify its new URL" >&2; exit 22 ;;
        *) echo "the webhook has answered with HTTP ${answer##* }" >&2; exit 22 ;;
    esac
else
    printf '%s\n' "$LOTE_NOTIFY" |
    wget -q -T 30 --max-redirect=0 -O - --header='Content-Type: application/json' --post-data="$text" -i -
fi"#;

pub fn is_url(notify: &str) -> bool {
    ["http://", "https://"].iter().any(|scheme| notify.starts_with(scheme))
}

/// Prepares the URL for use between quotes.
fn escape_url(url: &str) -> anyhow::Result<String> {
    let url = reqwest::Url::parse(url).context("this is not a valid URL")?;
    Ok(url.as_str().replace('\\', "%5C").replace('"', "%22"))
}

/// The id of the notification job for the job `job`.
pub(crate) fn notification_job_id(job: &str) -> String {
    Notification::id(job)
}

/// The command that reports the end of the job `job`.
pub fn for_job(notify: &str, job: &str) -> anyhow::Result<Notification> {
    let id = notification_job_id(job);
    ensure!(
        id.len() <= 64,
        "the id of the notification job, `{id}`, would be too long; give the job a shorter id \
         with --id"
    );

    let (script, environment) = if is_url(notify) {
        (
            POST_SCRIPT,
            vec![EnvironmentSetting { name: VARIABLE.to_owned(), value: escape_url(notify)? }],
        )
    } else {
        (notify, Vec::new())
    };
    Ok(Notification {
        is_mail: false,
        command: ["/bin/sh", "-c", script].map(str::to_owned).into(),
        environment,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn only_a_successful_answer_counts_as_sent() {
        for (status, is_sent) in [(200, true), (204, true), (308, false), (500, false)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/hook?to[0]=lab", listener.local_addr().unwrap());
            tokio::spawn(async move {
                let (mut client, _) = listener.accept().await.unwrap();
                while client.read_u8().await.unwrap() != b'}' {}
                let head =
                    format!("HTTP/1.1 {status} X\r\nLocation: /\r\nContent-Length: 0\r\n\r\n");
                client.write_all(head.as_bytes()).await.unwrap();
            });

            let mut shell = tokio::process::Command::new("/bin/sh");
            shell.args(["-c", POST_SCRIPT]).env(VARIABLE, url).env("no_proxy", "127.0.0.1");
            let output = shell.output().await.unwrap();
            assert_eq!(output.status.success(), is_sent, "{status}: {output:?}");
        }
    }
}
