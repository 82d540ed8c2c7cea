//! `$filter`: the parser accepts the same filters, and selects the same items, as a simple
//! reference implementation.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_coordinator::api::odata::{
    FilterField, FilterFieldKind, FilterOperators, FilterValue, ODataFilter,
};
use lote_fuzz::bounded;
use lote_types::model::Timestamp;

const FIELDS: [FilterField; 6] = [
    FilterField {
        path: "id",
        kind: FilterFieldKind::Text,
        operators: FilterOperators::OrderedAndPrefix,
    },
    FilterField {
        path: "state",
        kind: FilterFieldKind::Text,
        operators: FilterOperators::Equality,
    },
    FilterField {
        path: "creationTime",
        kind: FilterFieldKind::Time,
        operators: FilterOperators::Ordered,
    },
    FilterField {
        path: "a/exitCode",
        kind: FilterFieldKind::Number,
        operators: FilterOperators::Ordered,
    },
    FilterField {
        path: "scales",
        kind: FilterFieldKind::Boolean,
        operators: FilterOperators::Equality,
    },
    FilterField { path: "name", kind: FilterFieldKind::Text, operators: FilterOperators::Prefix },
];

type Member = fn(&str) -> FilterValue<'static>;

const MEMBERS: [Member; 3] = [
    |path| match path {
        "id" => FilterValue::Text("Task-7"),
        "state" => FilterValue::Text("active"),
        "creationTime" => FilterValue::Time(Timestamp(1_735_732_800_000)),
        "a/exitCode" => FilterValue::Number(3),
        "scales" => FilterValue::Boolean(false),
        _ => FilterValue::Text("wd/out'1.txt"),
    },
    |path| match path {
        "id" | "state" | "name" => FilterValue::Text(""),
        "creationTime" => FilterValue::Time(Timestamp(0)),
        "a/exitCode" => FilterValue::Number(-1),
        _ => FilterValue::Boolean(true),
    },
    |_| FilterValue::Absent,
];

fuzz_target!(|text: &str| {
    let filter = bounded(text.len(), || ODataFilter::parse(text, &FIELDS));
    for member in MEMBERS {
        let plain = Plain { rest: text, member, depth: 0 }.all();
        match &filter {
            // Ignore errors about the parser's size limits, which the reference implementation does
            // not have.
            Err(error) if error.what.contains("more than") => {}
            Err(error) => assert_eq!(plain, None, "{error}"),
            Ok(filter) => {
                let passes = bounded(text.len(), || filter.matches(&member));
                assert_eq!(plain, Some(passes));
                for path in ["id", "state"] {
                    let FilterValue::Text(value) = member(path) else { continue };
                    let pinned = filter.pinned(path);
                    assert!(
                        !passes
                            || pinned.is_none_or(|set| set.contains(&value.to_ascii_lowercase()))
                    );
                }
            }
        }
    }
});

/// The reference implementation: parses and evaluates a filter in one pass, character by character.
struct Plain<'a> {
    rest: &'a str,
    member: Member,
    depth: usize,
}

impl<'a> Plain<'a> {
    fn all(mut self) -> Option<bool> {
        let holds = self.or()?;
        self.blank();
        self.rest.is_empty().then_some(holds)
    }

    fn blank(&mut self) {
        self.rest = self.rest.trim_start();
    }

    fn mark(&mut self, mark: char) -> Option<()> {
        self.blank();
        self.rest = self.rest.strip_prefix(mark)?;
        Some(())
    }

    fn word(&mut self) -> &'a str {
        self.blank();
        let end = self
            .rest
            .find(|c: char| c.is_whitespace() || "(),'".contains(c))
            .unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let before = self.rest;
        let found = self.word().eq_ignore_ascii_case(keyword);
        self.rest = if found { self.rest } else { before };
        found
    }

    fn quoted(&mut self) -> Option<String> {
        self.mark('\'')?;
        let mut text = String::new();
        loop {
            let (part, rest) = self.rest.split_once('\'')?;
            text += part;
            self.rest = rest;
            match self.rest.strip_prefix('\'') {
                Some(rest) => self.rest = rest,
                None => return Some(text),
            }
            text.push('\'');
        }
    }

    fn or(&mut self) -> Option<bool> {
        let mut holds = self.and()?;
        while self.keyword("or") {
            holds |= self.and()?;
        }
        Some(holds)
    }

    fn and(&mut self) -> Option<bool> {
        let mut holds = self.one()?;
        while self.keyword("and") {
            holds &= self.one()?;
        }
        Some(holds)
    }

    fn one(&mut self) -> Option<bool> {
        if self.mark('(').is_some() {
            self.depth += 1;
            // Reject filters that are nested more than 100 levels deep.
            let holds = if self.depth > 100 { return None } else { self.or()? };
            self.depth -= 1;
            self.mark(')')?;
            return Some(holds);
        }
        let word = self.word();
        if word.eq_ignore_ascii_case("startswith") && self.mark('(').is_some() {
            let path = Some(self.word()).filter(|path| ["id", "name"].contains(path))?;
            self.mark(',')?;
            let prefix = self.quoted()?.to_ascii_lowercase();
            self.mark(')')?;
            let FilterValue::Text(text) = (self.member)(path) else { return Some(false) };
            return Some(text.to_ascii_lowercase().starts_with(&prefix));
        }
        let field = FIELDS.iter().find(|field| field.path == word)?;
        let operator = self.word().to_ascii_lowercase();
        let allowed: &[&str] = match field.operators {
            FilterOperators::Equality => &["eq", "ne"],
            FilterOperators::Prefix => &[],
            _ => &["eq", "ne", "lt", "le", "gt", "ge"],
        };
        let operator = allowed.iter().find(|known| **known == operator)?;
        let value = (self.member)(word);
        let order = match field.kind {
            FilterFieldKind::Text => {
                let wanted = self.quoted()?.to_ascii_lowercase();
                if let FilterValue::Text(text) = value {
                    Some(text.to_ascii_lowercase().cmp(&wanted))
                } else {
                    None
                }
            }
            FilterFieldKind::Time => {
                self.word().eq_ignore_ascii_case("datetime").then_some(())?;
                self.rest.starts_with('\'').then_some(())?;
                let wanted = Timestamp::parse(&self.quoted()?)?;
                assert_eq!(Timestamp::parse(&wanted.to_string()), Some(wanted));
                if let FilterValue::Time(time) = value { Some(time.cmp(&wanted)) } else { None }
            }
            FilterFieldKind::Number => {
                let wanted: i64 = self.word().parse().ok()?;
                if let FilterValue::Number(number) = value {
                    Some(number.cmp(&wanted))
                } else {
                    None
                }
            }
            FilterFieldKind::Boolean => {
                let wanted: bool = self.word().to_ascii_lowercase().parse().ok()?;
                if let FilterValue::Boolean(truth) = value {
                    Some(truth.cmp(&wanted))
                } else {
                    None
                }
            }
        };
        Some(match (*operator, order) {
            (operator, None) => operator == "ne",
            ("eq", Some(order)) => order.is_eq(),
            ("ne", Some(order)) => order.is_ne(),
            ("lt", Some(order)) => order.is_lt(),
            ("le", Some(order)) => order.is_le(),
            ("gt", Some(order)) => order.is_gt(),
            (_, Some(order)) => order.is_ge(),
        })
    }
}
