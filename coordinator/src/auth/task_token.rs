//! Tokens that give a task access to its own job (`jobs-and-tasks.md` §9). A token is created when
//! an attempt is sent to its node, and is signed with an account key. It is valid while that
//! attempt is the task's latest and has not ended.
//!
//! `lote1.<account>.<job>.<task>.<attempt>.<MAC>`: four decimal numbers, and the HMAC-SHA256 of the
//! preceding text in URL-safe base64.

use super::{is_valid_signature, sign};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lote_api::access::credentials::token_prefix;
use lote_core::state::{Cluster, TaskPlace};
use lote_types::model::{AccountId, Attempt, AttemptRef, JobKey, TaskKey};

/// The environment variable that passes the token to a task.
pub const VARIABLE: &str = "AZ_BATCH_AUTHENTICATION_TOKEN";
const PREFIX: &str = token_prefix::JOB;
/// Maximum length of a token in bytes; longer texts are rejected.
const LENGTH_MAX: usize = 256;

/// The claims of a job token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobToken {
    pub account: AccountId,
    pub job: JobKey,
    /// The attempt for which the token was created.
    pub attempt: AttemptRef,
}

impl JobToken {
    fn text(&self) -> String {
        let JobToken { account, job, attempt } = self;
        format!("{PREFIX}.{}.{}.{}.{}", account.0, job.0, attempt.task.0, attempt.attempt.0)
    }

    /// Returns the token's text, signed with one of the account's keys.
    pub fn sign(&self, key: &[u8]) -> String {
        let text = self.text();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(sign(key, &text)))
    }

    /// Parses a token into its claims and its MAC, without verifying it.
    fn parse(text: &str) -> Option<(JobToken, [u8; 32])> {
        if text.len() > LENGTH_MAX {
            return None;
        }

        let (claim, mac) = text.rsplit_once('.')?;
        let mac = URL_SAFE_NO_PAD.decode(mac).ok()?.try_into().ok()?;
        let mut parts = claim.split('.');
        if parts.next() != Some(PREFIX) {
            return None;
        }

        let account = AccountId(parts.next()?.parse().ok()?);
        let job = JobKey(parts.next()?.parse().ok()?);
        let task = TaskKey(parts.next()?.parse().ok()?);
        let attempt = AttemptRef { task, attempt: Attempt(parts.next()?.parse().ok()?) };
        let token = JobToken { account, job, attempt };
        // Accept only the canonical spelling of the token.
        (parts.next().is_none() && token.text() == claim).then_some((token, mac))
    }

    /// Returns the token if `text` is a token that is currently valid.
    pub fn check(text: &str, cluster: &Cluster) -> Option<JobToken> {
        let (token, mac) = JobToken::parse(text)?;
        let account = cluster.account(token.account)?;
        let is_signed = account.keys.iter().any(|key| is_valid_signature(key, &token.text(), &mac));

        let task = cluster.task(token.attempt.task).filter(|task| task.job == token.job)?;
        let is_running = matches!(
            task.place,
            TaskPlace::Assigned { .. }
                | TaskPlace::Preparing { .. }
                | TaskPlace::Coordinating { .. }
                | TaskPlace::Running { .. }
        );
        (is_signed && is_running && task.attempt == token.attempt.attempt).then_some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: JobToken = JobToken {
        account: AccountId(1),
        job: JobKey(7),
        attempt: AttemptRef { task: TaskKey(12), attempt: Attempt(2) },
    };

    #[test]
    fn a_token_says_what_it_was_made_for() {
        let text = TOKEN.sign(b"key");
        assert!(text.starts_with("lote1.1.7.12.2."), "{text}");
        assert_eq!(JobToken::parse(&text).map(|(token, _)| token), Some(TOKEN));
        let (_, mac) = JobToken::parse(&text).unwrap();
        assert!(is_valid_signature(b"key", &TOKEN.text(), &mac));
        assert!(!is_valid_signature(b"other", &TOKEN.text(), &mac));
    }

    #[test]
    fn other_texts_are_no_tokens() {
        let text = TOKEN.sign(b"key");
        let (claim, mac) = text.rsplit_once('.').unwrap();
        for wrong in [
            String::new(),
            claim.to_owned(),
            format!("{claim}."),
            format!("{claim}.{mac}x"),
            format!("{claim}.1.{mac}"),
            format!("lote2.1.7.12.2.{mac}"),
            format!("lote1.01.7.12.2.{mac}"),
            format!("lote1.1.7.12.{mac}"),
            format!("lote1.1.7.12.-2.{mac}"),
            "lote1.".repeat(1_000),
        ] {
            assert_eq!(JobToken::parse(&wrong), None, "{wrong}");
        }
    }
}
