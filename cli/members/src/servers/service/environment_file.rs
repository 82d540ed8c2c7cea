//! The settings of a service, in the format of systemd's `EnvironmentFile=`. Unlike a shell,
//! systemd takes the whole rest of a line as the value.

use std::collections::BTreeMap;
use std::str::Chars;

pub type Variables = BTreeMap<String, String>;

/// The characters that a backslash escapes between double quotes.
const ESCAPED: [char; 4] = ['\\', '"', '$', '`'];

pub fn parse(mut text: &str) -> Variables {
    let mut variables = Variables::new();
    while !text.is_empty() {
        let (line, next_lines) = text.split_once('\n').unwrap_or((text, ""));
        text = match line.split_once('=') {
            Some((name, _)) if !name.trim_start().starts_with(['#', ';']) => {
                let mut rest = text[name.len() + 1..].chars();
                variables.insert(name.trim().to_owned(), read_value(&mut rest));
                rest.as_str()
            }
            _ => next_lines,
        };
    }
    variables
}

fn read_value(rest: &mut Chars) -> String {
    let mut quoted = String::new();
    let mut plain = String::new();

    while let Some(character) = rest.next() {
        match character {
            '\n' => break,
            '\\' => plain.extend(rest.next().filter(|next| *next != '\n')),
            ' ' | '\t' if plain.is_empty() => {}
            '\'' if plain.is_empty() => quoted.extend(rest.take_while(|next| *next != '\'')),
            '"' if plain.is_empty() => read_double_quoted(rest, &mut quoted),
            _ => plain.push(character),
        }
    }

    quoted + plain.trim_end()
}

fn read_double_quoted(rest: &mut Chars, value: &mut String) {
    while let Some(character) = rest.next() {
        match character {
            '"' => return,
            '\\' => match rest.next() {
                Some('\n') | None => {}
                Some(next) if ESCAPED.contains(&next) => value.push(next),
                Some(next) => value.extend(['\\', next]),
            },
            _ => value.push(character),
        }
    }
}

pub fn format_line(name: &str, value: &str) -> String {
    let escape =
        |text: String, character: &char| text.replace(*character, &format!("\\{character}"));
    format!("{name}=\"{}\"\n", ESCAPED.iter().fold(value.to_owned(), escape))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, value) in [
            ("A=systemctl reboot \n", "systemctl reboot"),
            ("# it's B=1\n\n A = 'x\\y'", "x\\y"),
            ("A=echo \"it's\" # more", "echo \"it's\" # more"),
            ("A=1\nA=2\\\n3\n", "23"),
            ("A=\n;B=1", ""),
        ] {
            assert_eq!(
                parse(text),
                Variables::from([("A".to_owned(), value.to_owned())]),
                "{text}"
            );
        }
    }

    #[test]
    fn any_value_reads_back() {
        let value = " a 'b' \"$c\" `d` \\n\nB=é\\";
        assert_eq!(parse(&format_line("A", value))["A"], value);
    }
}
