//! Shows the specs of jobs and tasks, with the parts that the visitor may not see redacted.

use super::PageRequest;
use lote_types::model::{JobKey, NOTIFY_METADATA};
use maud::{Markup, html};
use serde_json::Value;
use std::borrow::Cow;

/// Redaction rules for a page. Passwords in URLs are always hidden.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpecRedaction {
    /// Whether the visitor is read-only, and so may see neither environment values nor URL
    /// signatures.
    looks_only: bool,
    /// Whether to hide URL paths: anyone who has the URL given to `--notify` could post to a user's
    /// chat.
    notifies: bool,
}

impl SpecRedaction {
    pub const READ_ONLY: SpecRedaction = SpecRedaction { looks_only: true, notifies: false };

    pub fn of(ask: &PageRequest) -> SpecRedaction {
        SpecRedaction { looks_only: !ask.visitor.may_act, notifies: false }
    }

    /// Returns the redaction rules for the content of `job`.
    pub fn of_job(ask: &PageRequest, job: JobKey) -> SpecRedaction {
        let notifies = ask.console.api.engine.read(|cluster| {
            let metadata = cluster.job(job).map(|job| &job.spec.metadata);
            metadata.into_iter().flatten().any(|item| item.name == NOTIFY_METADATA)
        });
        SpecRedaction { notifies, ..SpecRedaction::of(ask) }
    }

    /// Returns `text` with its URLs redacted.
    pub fn text<'t>(&self, text: &'t str) -> Cow<'t, str> {
        let mut shown = String::new();
        let mut rest = text;
        while let Some(at) = rest.find("://") {
            let (before, url) = rest.split_at(at + 3);
            let ends = |c: char| c.is_whitespace() || "'\"`<>\\".contains(c);
            let (url, after) = url.split_at(url.find(ends).unwrap_or(url.len()));
            shown.push_str(before);
            self.url(url, &mut shown);
            rest = after;
        }

        if shown.is_empty() { Cow::Borrowed(text) } else { Cow::Owned(shown + rest) }
    }

    /// Redacts `url` and appends it to `shown`. `url` is the text after the scheme.
    fn url(&self, url: &str, shown: &mut String) {
        let (host, path) = url.split_at(url.find(['/', '?', '#']).unwrap_or(url.len()));
        let host = host.rsplit_once('@').map_or(host, |(_, host)| {
            shown.push_str("…@");
            host
        });
        shown.push_str(host);

        match (self.notifies, self.looks_only) {
            (true, _) if path.len() > 1 => shown.push_str("/…"),
            (_, true) => shown.push_str(path.split('?').next().unwrap_or_default()),
            _ => shown.push_str(path),
        }
    }

    fn value(&self, name: &str, value: &Value) -> Value {
        match value {
            Value::Object(members) => {
                let veil = |(key, value): (&String, &Value)| match key.as_str() {
                    "value"
                        if self.looks_only
                            && name.to_lowercase().ends_with("environmentsettings") =>
                    {
                        (key.clone(), Value::from("…"))
                    }
                    _ if self.looks_only && is_secret(key) => (key.clone(), Value::from("…")),
                    _ => {
                        (key.clone(), self.value(if value.is_array() { key } else { name }, value))
                    }
                };
                Value::Object(members.iter().map(veil).collect())
            }
            Value::Array(items) => items.iter().map(|item| self.value(name, item)).collect(),
            Value::String(text) => Value::from(self.text(text)),
            other => other.clone(),
        }
    }
}

/// Renders the fields `names` of `spec`, with secrets redacted. Skips fields that `spec` does not
/// have.
pub fn shown(veil: SpecRedaction, spec: &Value, names: &[&str]) -> Markup {
    let text = |name: &str| match veil.value(name, &spec[name]) {
        Value::String(text) => text,
        other => serde_json::to_string_pretty(&other).unwrap_or_default(),
    };
    html! { @for name in names.iter().filter(|name| !spec[**name].is_null()) { h3 { (name) } pre { (text(name)) } } }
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
        let veil = SpecRedaction { looks_only: true, notifies: false };
        let settings = json!([{ "name": "TOKEN", "value": "hush" }]);
        let hidden = json!([{ "name": "TOKEN", "value": "…" }]);
        assert_eq!(veil.value("environmentSettings", &settings), hidden);
        let manager = json!({ "id": "m", "environmentSettings": settings });
        assert_eq!(
            veil.value("jobManagerTask", &manager),
            json!({ "id": "m", "environmentSettings": hidden })
        );
        let registry = json!({ "registry": { "username": "u", "password": "hush" } });
        assert_eq!(
            veil.value("containerSettings", &registry)["registry"],
            json!({ "username": "u", "password": "…" })
        );
        let files = json!([{ "httpUrl": "https://h/c/b?sig=hush", "filePath": "b" }]);
        assert_eq!(
            veil.value("resourceFiles", &files),
            json!([{ "httpUrl": "https://h/c/b", "filePath": "b" }])
        );
    }

    #[test]
    fn passwords_in_urls_are_not_shown() {
        let command =
            "git clone 'https://ann:hu@sh@git.test/a@b?x=1' && curl http://t0ken@h -o ftp://h/f";
        let shown = "git clone 'https://…@git.test/a@b?x=1' && curl http://…@h -o ftp://h/f";
        assert_eq!(SpecRedaction::default().text(command), shown);
        assert_eq!(
            SpecRedaction { looks_only: true, notifies: false }.text(command),
            shown.replace("?x=1", "")
        );
        let notify = SpecRedaction { looks_only: false, notifies: true };
        assert_eq!(
            notify.text("post https://hooks.test/T0/B0/hush now"),
            "post https://hooks.test/… now"
        );
        let value = json!([{ "name": "LOTE_NOTIFY", "value": "https://hooks.test/hush" }]);
        assert_eq!(notify.value("environmentSettings", &value)[0]["value"], "https://hooks.test/…");
        assert!(matches!(notify.text("nothing://"), Cow::Owned(text) if text == "nothing://"));
        assert!(matches!(notify.text("plain"), Cow::Borrowed("plain")));
    }
}
