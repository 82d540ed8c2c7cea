use super::*;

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
        ("$ cat <<'E'\n{}\nE", "$a `b` \\", "a\nb", "in a here-document"),
        ("$ cat <<END\n{}\nEND", "E", "END", "would end its here-document"),
        ("$ python3 <<E\nopen('{}')\nE", "a $b", "it's", "between the quotes"),
        ("$ cat <<E | sh\nrm ./{}\nE", "a", "a b", "split or interpret"),
        ("sh -c 'cat <<E\n{}\nE'", "a b", "$a", "split or interpret"),
        ("$ cat <<E\n`cat ./{}`\nE", "a.txt", "a b", "cannot parse"),
        ("$ cat <<E; cat ./{}\nE", "a.txt", "a b", "--env 'VALUE={}'"),
        ("$ echo \"${f%{}}\" ${a[{}]}", ".txt", "*", "cannot parse"),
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
        "$ cat <<END\nDear {}\nEND\ncat ./{} >out <<<{}",
        "$ echo $((10#$a + 1)) ./{}",
        "$ value={}; cat <<END\n$value\nEND",
    ] {
        assert_eq!(refusal(command, "-a 'b' \"$(c)\" \\\n"), "", "{command}");
    }
}

#[test]
fn only_placeholders_that_bash_evaluates_need_numbers() {
    for (line, expected) in [
        ("echo $(({1} + 9)) {2}", "{1}"),
        ("echo \"$(( 2 * ({1} + 1) )) {2}\" $[{3}]", "{1}{3}"),
        ("(( {1} > 1 )) && (echo {2})", "{1}"),
        ("for ((i = 0; i < {1}; i++)); do echo {2}; done", "{1}"),
        ("echo $(( $(wc -l < {1}) + `cat {2}` + {3} ))", "{3}"),
        ("echo '$(( {1} ))' \"(( {2} ))\"", ""),
        ("[[ {1} -gt \"{2}\" && -f {3} ]] && [ {4} -gt 1 ]", "{1}{2}"),
        ("[[ $(wc -l < {1}) -gt 1 || {2} == a ]]", ""),
        ("x=$(if [[ 1 -lt {1} ]]; then echo {2}; fi)", "{1}"),
        ("cat <<E\n$(({1} + 1)) {2}\nE", "{1}"),
    ] {
        let places = ValueRules::for_line(line).places.into_iter();
        let evaluated = places.filter(|(_, place)| matches!(place, Place::Arithmetic { .. }));
        assert_eq!(evaluated.map(|(text, _)| text).collect::<String>(), expected, "{line}");
    }
}
