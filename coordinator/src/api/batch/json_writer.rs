//! Writes response JSON directly into a buffer, without an intermediate tree. Omits absent values
//! and empty lists, and applies `$select` while it writes.

use lote_types::model::{Span, Timestamp};

/// The top-level properties that a client selected. An `Option<Select>` of `None` selects all
/// properties.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Select(Vec<String>);

impl Select {
    /// Parses `$select`. A nested path selects its whole top-level property.
    pub fn parse(text: &str) -> Option<Select> {
        let names = text.split(',').map(|name| name.trim().split('/').next().unwrap_or(""));
        let names: Vec<String> = names.filter(|name| !name.is_empty()).map(str::to_owned).collect();
        let wants_all = names.is_empty() || names.iter().any(|name| name == "*");
        (!wants_all).then_some(Select(names))
    }

    /// Restricts the client's selection to the properties `names`.
    pub fn among(select: Option<&Select>, names: &[&str]) -> Select {
        let names = names.iter().filter(|name| select.is_none_or(|select| select.wants(name)));
        Select(names.map(|name| (*name).to_owned()).collect())
    }

    /// Whether the client selected this property.
    pub fn wants(&self, name: &str) -> bool {
        name.starts_with("odata.") || self.0.iter().any(|selected| selected == name)
    }
}

/// The object being written.
#[derive(Debug)]
pub struct ObjectWriter<'a> {
    out: &'a mut Vec<u8>,
    is_empty: bool,
    select: Option<&'a Select>,
}

/// Serialises one JSON object.
pub fn object(select: Option<&Select>, fill: impl FnOnce(&mut ObjectWriter)) -> Vec<u8> {
    let mut out = Vec::with_capacity(512);
    write_object(&mut out, select, fill);
    out
}

/// Appends one object.
pub(crate) fn write_object(
    out: &mut Vec<u8>,
    select: Option<&Select>,
    fill: impl FnOnce(&mut ObjectWriter),
) {
    out.push(b'{');
    fill(&mut ObjectWriter { out, is_empty: true, select });
    out.push(b'}');
}

fn write_text(out: &mut Vec<u8>, text: &str) {
    // Writing a string into memory cannot fail.
    let _ = serde_json::to_writer(out, text);
}

impl ObjectWriter<'_> {
    /// Starts writing a property. Returns false if the client did not select the property.
    fn begin_property(&mut self, name: &str) -> bool {
        if self.select.is_some_and(|select| !select.wants(name)) {
            return false;
        }

        if !self.is_empty {
            self.out.push(b',');
        }
        self.is_empty = false;

        write_text(self.out, name);
        self.out.push(b':');
        true
    }

    pub fn text(&mut self, name: &str, value: &str) {
        if self.begin_property(name) {
            write_text(self.out, value);
        }
    }

    /// Writes a string, unless it is absent.
    pub(crate) fn maybe_text(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.text(name, value);
        }
    }

    /// Writes a string, unless it is empty.
    pub(crate) fn filled_text(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.text(name, value);
        }
    }

    pub fn number(&mut self, name: &str, value: i64) {
        if self.begin_property(name) {
            self.out.extend_from_slice(value.to_string().as_bytes());
        }
    }

    pub fn count(&mut self, name: &str, value: u64) {
        self.number(name, i64::try_from(value).unwrap_or(i64::MAX));
    }

    pub(crate) fn maybe_number(&mut self, name: &str, value: Option<i64>) {
        if let Some(value) = value {
            self.number(name, value);
        }
    }

    pub fn fraction(&mut self, name: &str, value: f64) {
        if self.begin_property(name) {
            let _ = serde_json::to_writer(&mut *self.out, &value);
        }
    }

    pub fn boolean(&mut self, name: &str, value: bool) {
        if self.begin_property(name) {
            self.out.extend_from_slice(if value { b"true" } else { b"false" });
        }
    }

    pub fn time(&mut self, name: &str, value: Timestamp) {
        self.text(name, &value.to_string());
    }

    pub(crate) fn maybe_time(&mut self, name: &str, value: Option<Timestamp>) {
        if let Some(value) = value {
            self.time(name, value);
        }
    }

    pub fn span(&mut self, name: &str, value: Span) {
        self.text(name, &value.to_string());
    }

    pub fn object(&mut self, name: &str, fill: impl FnOnce(&mut ObjectWriter)) {
        if self.begin_property(name) {
            write_object(self.out, None, fill);
        }
    }

    /// Writes a list of strings, unless the list is empty.
    pub fn texts<'a>(&mut self, name: &str, items: impl IntoIterator<Item = &'a str>) {
        let mut items = items.into_iter().peekable();
        if items.peek().is_some() && self.begin_property(name) {
            self.out.push(b'[');
            for (index, item) in items.enumerate() {
                if index > 0 {
                    self.out.push(b',');
                }
                write_text(self.out, item);
            }
            self.out.push(b']');
        }
    }

    /// Writes a list of objects, unless the list is empty.
    pub fn list<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut write_item: impl FnMut(&mut ObjectWriter, T),
    ) {
        let mut items = items.into_iter().peekable();
        if items.peek().is_some() && self.begin_property(name) {
            self.out.push(b'[');
            let mut first = true;
            for item in items {
                if !std::mem::take(&mut first) {
                    self.out.push(b',');
                }
                write_object(self.out, None, |object| write_item(object, item));
            }
            self.out.push(b']');
        }
    }

    /// Writes a list of already serialised objects, even if the list is empty.
    pub fn rows(&mut self, name: &str, rows: &[Vec<u8>]) {
        if self.begin_property(name) {
            self.out.push(b'[');
            for (index, row) in rows.iter().enumerate() {
                if index > 0 {
                    self.out.push(b',');
                }
                self.out.extend_from_slice(row);
            }
            self.out.push(b']');
        }
    }

    /// Copies all properties of a JSON object that was stored as text. Writes nothing if the text
    /// is not a JSON object.
    pub fn echo(&mut self, text: &str) {
        if text.is_empty() {
            return;
        }

        let Ok(properties) =
            serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(text)
        else {
            return;
        };
        for (name, value) in &properties {
            if self.begin_property(name) {
                let _ = serde_json::to_writer(&mut *self.out, value);
            }
        }
    }
}

/// Writes a `name`/`value` pair, the item format of most lists in the API.
pub(crate) fn name_value(object: &mut ObjectWriter, (name, value): &(String, String)) {
    object.text("name", name);
    object.text("value", value);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_and_empty_members_are_left_out() {
        let bytes = object(None, |o| {
            o.text("a", "x\"\n");
            o.maybe_text("b", None);
            o.filled_text("c", "");
            o.list("d", &[] as &[(String, String)], name_value);
            o.list("e", &[("n".to_owned(), "v".to_owned())], name_value);
            o.number("f", -1);
            o.boolean("g", true);
            o.time("h", Timestamp(1));
            o.span("i", Span::UNLIMITED);
            o.rows("j", &[]);
            o.object("k", |_| {});
            o.echo(r#"{"l":{"m":[1,"2"]}}"#);
            o.echo("not json");
        });
        assert_eq!(
            String::from_utf8(bytes).unwrap(),
            r#"{"a":"x\"\n","e":[{"name":"n","value":"v"}],"f":-1,"g":true,"h":"1970-01-01T00:00:00.001Z","#
                .to_owned()
                + r#""i":"P10675199DT2H48M5.4775807S","j":[],"k":{},"l":{"m":[1,"2"]}}"#
        );
    }

    #[test]
    fn select_trims_the_top_level_only() {
        let select = Select::parse("id, state,executionInfo/exitCode").unwrap();
        let bytes = object(Some(&select), |o| {
            o.text("odata.metadata", "m");
            o.text("id", "1");
            o.text("url", "u");
            o.object("executionInfo", |o| o.number("retryCount", 0));
            o.echo(r#"{"state":"s","other":1}"#);
        });
        assert_eq!(
            String::from_utf8(bytes).unwrap(),
            r#"{"odata.metadata":"m","id":"1","executionInfo":{"retryCount":0},"state":"s"}"#
        );
        assert_eq!(Select::parse(" , "), None);
        assert_eq!(Select::among(Some(&select), &["id", "url"]), Select(vec!["id".to_owned()]));
        assert_eq!(Select::among(None, &["id"]), Select(vec!["id".to_owned()]));
    }
}
