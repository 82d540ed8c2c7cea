//! The mail that `sbatch --mail-type` asks for. Pure.

use serde::{Deserialize, Serialize};

/// Name of the label of hosts that have a `sendmail`.
pub const MAIL_LABEL: &str = "lote.mail";
const ADDRESSES_MAX: usize = 10;
const ADDRESS_BYTES_MAX: usize = 254;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MailEvent {
    Begin,
    End,
    Fail,
    Requeue,
    TimeLimit,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Mail {
    pub to: Vec<String>,
    pub events: Vec<MailEvent>,
    /// Whether mail is sent for each task of an array, instead of for the whole array.
    pub is_for_each_task: bool,
}

impl Mail {
    pub fn is_for_any(&self, events: &[MailEvent]) -> bool {
        events.iter().any(|event| self.events.contains(event))
    }

    /// Refuses addresses that `sendmail` could take for an option, a file or a command.
    pub fn check(&self) -> Result<(), String> {
        let is_address = |text: &&String| {
            text.len() <= ADDRESS_BYTES_MAX
                && text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
                && text.chars().all(|c| c.is_ascii_alphanumeric() || "@._+-='".contains(c))
                && text.matches('@').count() <= 1
        };

        match self.to.iter().find(|text| !is_address(text)) {
            Some(text) => {
                Err(format!("{text:?} is not a mail address; write it like anna@example.org"))
            }
            None if (1..=ADDRESSES_MAX).contains(&self.to.len()) => Ok(()),
            None => Err(format!("between 1 and {ADDRESSES_MAX} mail addresses are required")),
        }
    }

    /// The input of `sendmail`. `subject` must not contain user input.
    pub fn message(&self, subject: &str, body: &str) -> String {
        let to = self.to.join(",\n ");
        format!(
            "To: {to}\nSubject: {subject}\nAuto-Submitted: auto-generated\nMIME-Version: \
             1.0\nContent-Type: text/plain; charset=utf-8\n\n{body}\n"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_pass() {
        let passes =
            |text: &str| Mail { to: vec![text.to_owned()], ..Mail::default() }.check().is_ok();
        assert!(["anna", "o'neil+jobs@lab.example.org"].into_iter().all(passes));
        assert!(
            !["", "-X/tmp/log", "|sh", "/etc/x", "a\nBcc: b", "a b", "<you>"]
                .into_iter()
                .any(passes)
        );
    }
}
