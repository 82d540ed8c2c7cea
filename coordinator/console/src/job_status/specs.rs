//! Shows the specs of jobs and tasks, with the parts that the visitor may not see redacted.

use crate::PageRequest;
use lote_types::model::{JobKey, NOTIFY_METADATA};
use maud::{Markup, html};
use serde_json::Value;
use std::borrow::Cow;

/// Redaction rules for a page. Passwords in URLs are always hidden.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpecRedaction {
    /// Whether the visitor is read-only, and so may see neither environment values nor URL
    /// signatures.
    is_read_only: bool,
    /// Whether to hide URL paths: anyone who has the URL given to `--notify` could post to a user's
    /// chat.
    hides_url_paths: bool,
}

impl SpecRedaction {
    pub const READ_ONLY: SpecRedaction =
        SpecRedaction { is_read_only: true, hides_url_paths: false };

    pub fn for_visitor(request: &PageRequest) -> SpecRedaction {
        SpecRedaction { is_read_only: !request.visitor.may_act, hides_url_paths: false }
    }

    /// Returns the redaction rules for the content of `job`.
    pub fn for_job(request: &PageRequest, job: JobKey) -> SpecRedaction {
        let hides_url_paths = request.console.api.engine.read(|cluster| {
            let metadata = cluster.job(job).map(|job| &job.spec.metadata);
            metadata.into_iter().flatten().any(|item| item.name == NOTIFY_METADATA)
        });
        SpecRedaction { hides_url_paths, ..SpecRedaction::for_visitor(request) }
    }

    /// Returns `text` with its URLs redacted.
    pub fn redact<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let mut redacted = String::new();
        let mut rest = text;
        while let Some(at) = rest.find("://") {
            let (before, url) = rest.split_at(at + 3);
            let is_url_end = |c: char| c.is_whitespace() || "'\"`<>\\".contains(c);
            let (url, after) = url.split_at(url.find(is_url_end).unwrap_or(url.len()));
            redacted.push_str(before);
            self.url(url, &mut redacted);
            rest = after;
        }

        if redacted.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(redacted + rest) }
    }

    /// Redacts `url` and appends it to `redacted`. `url` is the text after the scheme.
    fn url(&self, url: &str, redacted: &mut String) {
        let (host, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        let host = host.rsplit_once('@').map_or(host, |(_, host)| {
            redacted.push_str("…@");
            host
        });
        redacted.push_str(host);

        match (self.hides_url_paths, self.is_read_only) {
            (true, _) if path.len() > 1 => redacted.push_str("/…"),
            (_, true) => redacted.push_str(path.split('?').next().unwrap_or_default()),
            _ => redacted.push_str(path),
        }
    }

    fn redact_value(&self, name: &str, value: &Value) -> Value {
        match value {
            Value::Object(properties) => {
                let redact_property = |(key, value): (&String, &Value)| match key.as_str() {
                    "value"
                        if self.is_read_only
                            && name.to_lowercase().ends_with("environmentsettings") =>
                    {
                        (key.clone(), Value::from("…"))
                    }
                    _ if self.is_read_only && is_secret(key) => (key.clone(), Value::from("…")),
                    _ => (
                        key.clone(),
                        self.redact_value(if value.is_array() { key } else { name }, value),
                    ),
                };
                Value::Object(properties.iter().map(redact_property).collect())
            }
            Value::Array(items) => items.iter().map(|item| self.redact_value(name, item)).collect(),
            Value::String(text) => Value::from(self.redact(text)),
            other => other.clone(),
        }
    }
}

/// Renders the fields `names` of `spec`, with secrets redacted. Skips fields that `spec` does not
/// have.
pub fn render(redaction: SpecRedaction, spec: &Value, names: &[&str]) -> Markup {
    let text = |name: &str| match redaction.redact_value(name, &spec[name]) {
        Value::String(text) => text,
        other => serde_json::to_string_pretty(&other).unwrap_or_default(),
    };
    html! {
        @for name in names.iter().filter(|name| !spec[**name].is_null()) {
            h3 { (name) }
            pre { (text(name)) }
        }
    }
}

/// Whether a field of this name holds a secret.
fn is_secret(name: &str) -> bool {
    let name = name.to_lowercase();
    ["key", "password", "secret"].iter().any(|end| name.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn who_only_looks_sees_no_secrets() {
        let veil = SpecRedaction { is_read_only: true, hides_url_paths: false };
        let settings = json!([{ "name": "TOKEN", "value": "hush" }]);
        let hidden = json!([{ "name": "TOKEN", "value": "…" }]);
        assert_eq!(veil.redact_value("environmentSettings", &settings), hidden);
        let manager = json!({ "id": "m", "environmentSettings": settings });
        assert_eq!(
            veil.redact_value("jobManagerTask", &manager),
            json!({ "id": "m", "environmentSettings": hidden })
        );
        let registry = json!({ "registry": { "username": "u", "password": "hush" } });
        assert_eq!(
            veil.redact_value("containerSettings", &registry)["registry"],
            json!({ "username": "u", "password": "…" })
        );
        let files = json!([{ "httpUrl": "https://h/c/b?sig=hush", "filePath": "b" }]);
        assert_eq!(
            veil.redact_value("resourceFiles", &files),
            json!([{ "httpUrl": "https://h/c/b", "filePath": "b" }])
        );
    }

    #[test]
    fn passwords_in_urls_are_not_shown() {
        let command =
            "git clone 'https://ann:hu@sh@git.test/a@b?x=1' && curl http://t0ken@h -o ftp://h/f";
        let redacted = "git clone 'https://…@git.test/a@b?x=1' && curl http://…@h -o ftp://h/f";
        assert_eq!(SpecRedaction::default().redact(command), redacted);
        assert_eq!(
            SpecRedaction { is_read_only: true, hides_url_paths: false }.redact(command),
            redacted.replace("?x=1", "")
        );
        let notify = SpecRedaction { is_read_only: false, hides_url_paths: true };
        assert_eq!(
            notify.redact("post https://hooks.test/T0/B0/hush now"),
            "post https://hooks.test/… now"
        );
        let value = json!([{ "name": "LOTE_NOTIFY", "value": "https://hooks.test/hush" }]);
        assert_eq!(
            notify.redact_value("environmentSettings", &value)[0]["value"],
            "https://hooks.test/…"
        );
        assert!(matches!(notify.redact("nothing://"), Cow::Owned(text) if text == "nothing://"));
        assert!(matches!(notify.redact("plain"), Cow::Borrowed("plain")));
    }
}
