//! Hands a job's mail to the machine's `sendmail`.

use crate::users::TaskUser;
use lote_types::spec::slurm::mail::Mail;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Once;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Semaphore;

const SEND_TIMEOUT: Duration = Duration::from_secs(60);
const SYSTEM_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Limits the number of mails that are sent concurrently.
static SEND_PERMITS: Semaphore = Semaphore::const_new(4);
/// Limits the number of mails that are queued or being sent.
static QUEUE_PERMITS: Semaphore = Semaphore::const_new(10_000);

/// Finds `sendmail` on the worker's `PATH`, never on a job's `PATH`.
pub fn find() -> Option<PathBuf> {
    let worker_path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&worker_path).chain(std::env::split_paths(SYSTEM_PATH));
    folders
        .filter(|folder| folder.is_absolute())
        .map(|folder| folder.join("sendmail"))
        .find(|path| path.is_file())
}

/// Sends the mail as `user`, or else as the worker. A failure is only logged.
pub async fn send(mail: Mail, user: Option<TaskUser>, subject: String, body: String) {
    static MISSING_WARNING: Once = Once::new();
    let Some(program) = find() else {
        return MISSING_WARNING.call_once(|| {
            tracing::warn!("a job requested an email, but this machine has no sendmail")
        });
    };

    let sent = async {
        mail.check().map_err(io::Error::other)?;
        let _waiting = QUEUE_PERMITS
            .try_acquire()
            .map_err(|_| io::Error::other("too many emails are waiting to be sent"))?;
        let _sending = SEND_PERMITS.acquire().await;

        let mut command = Command::new(program);
        command
            .args(["-i", "--"])
            .args(&mail.to)
            .current_dir("/")
            .env_clear()
            .env("PATH", SYSTEM_PATH);
        if let Some(TaskUser { credentials, .. }) = user {
            command.uid(credentials.user).gid(credentials.group);
        }

        tokio::time::timeout(SEND_TIMEOUT, run(command, &mail.message(&subject, &body))).await?
    };

    if let Err(error) = sent.await {
        tracing::warn!(%error, subject, "could not send an email about a job");
    }
}

async fn run(mut command: Command, message: &str) -> io::Result<()> {
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    let mut child = command.spawn()?;
    if let Some(mut input) = child.stdin.take() {
        input.write_all(message.as_bytes()).await?;
    }

    let status = child.wait().await?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("sendmail failed: {status}")))
    }
}
