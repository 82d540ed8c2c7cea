//! `--constraint`, `--nodelist` and `--exclude`: hosts that a job may use.

use lote_types::model::HostChoice;
use lote_types::parse::hostlist;

/// Converts `a&b`, `a|b` or `(a|b)&c` into label conditions, all of which a host must meet.
fn parse_constraint(text: &str) -> Result<Vec<String>, String> {
    if let Some(letter) = text.chars().find(|letter| "*!".contains(*letter)) {
        return Err(format!(
            "Invalid feature specification: `{letter}` is not supported; combine host labels as \
             `a&b`, `a|b` or `(a|b)&c`"
        ));
    }

    // Brackets ask for the same one of their labels on all nodes, which changes nothing for a
    // single label.
    if text
        .split('[')
        .skip(1)
        .any(|rest| rest.split(']').next().is_some_and(|inside| inside.contains('|')))
    {
        return Err(
            "Invalid feature specification: `[a|b]` is not supported; write `a|b`, which allows \
             the nodes of a job to have different labels, or a single label"
                .to_owned(),
        );
    }

    let mut conditions = Vec::new();
    let mut condition = String::new();
    let mut depth = 0_u32;
    let mut has_open_choice = false;
    for letter in text.chars().filter(|letter| !letter.is_whitespace()) {
        match letter {
            '(' | '[' => depth += 1,
            ')' | ']' => {
                depth = depth
                    .checked_sub(1)
                    .ok_or("Invalid feature specification: `)` has no matching `(`")?
            }
            '&' | ',' if depth == 0 => conditions.push(std::mem::take(&mut condition)),
            '&' | ',' => {
                return Err(
                    "Invalid feature specification: only `|` is allowed inside parentheses"
                        .to_owned(),
                );
            }
            letter => {
                has_open_choice |= letter == '|' && depth == 0;
                condition.push(letter);
            }
        }
    }
    conditions.push(condition);

    if depth > 0 || (has_open_choice && conditions.len() > 1) {
        return Err("Invalid feature specification: to combine `|` with `&`, use matching \
                    parentheses, as in `(a|b)&c`"
            .to_owned());
    }
    if conditions.iter().flat_map(|condition| condition.split('|')).any(str::is_empty) {
        return Err("Invalid feature specification: a label is missing".to_owned());
    }
    Ok(conditions)
}

/// Parses the constraints on hosts; `None` if any host is allowed.
pub fn parse(
    constraint: Option<&str>,
    names: Option<&str>,
    except: Option<&str>,
) -> Result<Option<HostChoice>, String> {
    let expand_list = |text: Option<&str>| {
        let text = text.unwrap_or_default();
        hostlist::expand(text).ok_or_else(|| format!("Invalid node name specified: {text}"))
    };

    let constraint = constraint.filter(|text| !text.trim().is_empty());
    let choice = HostChoice {
        names: expand_list(names)?,
        except: expand_list(except)?,
        labels: constraint.map(parse_constraint).transpose()?.unwrap_or_default(),
    };
    Ok(Some(choice).filter(|choice| *choice != HostChoice::default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lote_api::capacity::partitions::PartitionHost;

    #[test]
    fn constraints_are_labels_that_hosts_have() {
        let read = |text| parse_constraint(text).map(|all| all.join(" "));
        for (text, expected) in [
            ("fast", "fast"),
            ("a&gpu=a100", "a gpu=a100"),
            ("a,b", "a b"),
            ("[a]&b", "a b"),
            ("a|b", "a|b"),
            ("(a|b)&(c)", "a|b c"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(expected));
        }
        for (text, why) in [
            ("[a|b]", "write `a|b`"),
            ("a*2", "`*` is not supported"),
            ("a|b&c", "to combine `|` with `&`"),
            ("(a&b)|c", "only `|` is allowed"),
            ("(a", "matching parentheses"),
            ("a&", "a label is missing"),
        ] {
            assert!(read(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn hosts_are_chosen_by_lists() {
        let host = |name: &str| PartitionHost {
            host: name.to_owned(),
            labels: vec!["fast".to_owned()],
            ..PartitionHost::default()
        };
        let choice = parse(Some("fast|slow"), Some("n[1-3]"), Some("n2")).unwrap().unwrap();
        assert_eq!(
            ["n1", "n2", "n4"].map(|name| host(name).is_among(&choice)),
            [true, false, false]
        );
        assert_eq!(parse(Some(" "), None, Some("")), Ok(None));
        assert!(parse(None, Some("n["), None).is_err());
    }
}
