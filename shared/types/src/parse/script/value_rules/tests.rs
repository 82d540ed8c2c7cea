use super::*;
use crate::parse::shell;

/// The refusal of a selected file; empty if there is none. A line begins with `$ `.
fn refusal(command: &str, value: &str) -> String {
    let rules = match command.strip_prefix("$ ") {
        Some(line) => ValueRules::for_line(line),
        None => ValueRules::for_words(&shell::split(command).unwrap()),
    };
    rules.check_list(&[vec![value.to_owned()]], true).err().unwrap_or_default()
}

#[test]
fn a_value_is_refused_only_where_it_would_not_stay_text() {
    for (command, kept, refused, reason) in [
        ("sh -c 'wc -l {}'", "k=v,a#b", "a>notes", "split or interpret"),
        ("sh -c 'train ./{}'", "a", "a --lr 0.1", "write $1 without quotes"),
        ("nice bash -o pipefail -ec 'cat \"{}\"'", "it's (1)", "$HOME", "split or interpret"),
        ("ssh -p 22 {} cat {/}", "a b/c", "a b", "split or interpret"),
        ("$ ssh host \"cat '{}'\" > out", "a b", "it's", "split or interpret"),
        ("$ echo \"$(sh -c \"cat {}\")\"", "a", "a;b", "split or interpret"),
        ("python3 -c \"open('{}')\"", "a \"$b\"", "it's", "between the quotes"),
        ("$ awk '$1==\"{}\"' f > {}.out", "it's", "a\\b", "between the quotes"),
        ("sh -c \"python3 -c \\\"open('{}')\\\"\"", "a b", "it's", "between the quotes"),
        ("curl -d '{\"name\": \"{}\"}'", "O'Brien", "a\nb", "between the quotes"),
        ("$ echo $(({} + 1))", "12", "010", "write `10#{}`"),
        ("$ echo $((10#{} + 1))", "010", "a[$(id)]", "as an expression"),
        ("$ cat {} > {.}.out", "in/-n", "-n", "write `./{}`"),
    ] {
        assert_eq!(refusal(command, kept), "", "{command}");
        assert!(refusal(command, refused).contains(reason), "{command}");
    }
}

#[test]
fn any_value_may_stand_where_nothing_parses_it() {
    for command in [
        "plot --title 'Sample {}' ./{}",
        "echo \"Ann's {}\" -- {}",
        "sh -c {}",
        "sh -c 'cat \"${1}\"' sh ./{}",
        "bash run.sh -c 'a {}'",
        "rsync -e ssh ./{} host:{}",
        "$ cat \"./{}\" < {} > '{.}.out'",
        "$ ssh host cat \"$(printf %q ./{})\"",
        "$ value={}; cat <<END\n$value\nEND",
    ] {
        assert_eq!(refusal(command, "-a 'b' \"$(c)\" \\\n"), "", "{command}");
    }
}

#[test]
fn the_remedy_for_a_here_document_keeps_each_value() {
    for (line, remedy) in [
        ("cat <<E\n{2} {1} {2}\nE", "`value={2}; value2={1};`, and write ${value} and ${value2}"),
        ("cat <<E\n{}\nE", "; begin the line with `value=\"{}\";`"),
        ("cat <<- 'E'\n{1}\nE", "python3 - {1} <<'EOF'. Or remove the quotes"),
    ] {
        let rows = [vec!["0.1".to_owned(), "7".to_owned()]];
        let refusal = ValueRules::for_line(line).check_list(&rows, false).unwrap_err();
        assert!(refusal.contains(remedy), "{refusal}");
    }
}

#[test]
fn a_here_document_takes_only_the_numbers_of_an_array() {
    let line = "cat <<END\nDear {}\nEND";
    assert!(refusal(&format!("$ {line}"), "a").contains("here-document"));
    assert!(refusal(&format!("sh -c '{line}'"), "a").contains("here-document"));
    assert_eq!(ValueRules::for_line(line).check_number("07".to_owned()), Ok(()));
}
