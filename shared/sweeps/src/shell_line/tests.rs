use super::*;
use crate::pipefail::forgive_early_readers;
use crate::value_rules::ValueRules;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

#[test]
fn a_line_is_split_into_the_arguments_of_its_commands() {
    for (line, expected) in [
        ("a 'b c' \"d\\\"\" >out {} 2>&1 | e", "a,b c,d\",{};e"),
        ("a \"x$(b '{}')y\" \\\n c && d", "b,{};a,x$_y,c;d"),
        ("(a; b `c`) < {}", "a;c;b,$_"),
        ("A='é {}' b $c/d$e.f \\ ", "A=é {},b,$c/d$e.f, "),
        ("a | b | c\nd > f\n\\e", "a;b;c;d;e"),
        ("cat <<E | sort -u\n$(a)\nE", "a;cat;sort,-u"),
    ] {
        let parsed = ShellLine::parse(line);
        let found: Vec<String> = parsed.commands().iter().map(|words| words.join(",")).collect();
        assert_eq!(found.join(";"), expected, "{line}");
    }
}

#[test]
fn only_a_certain_redirection_replaces_a_file() {
    for (line, expected) in [
        ("grep '>' {} >'a b' 2>&1 >>log; x 2> {/.}.err >$OUT >| c &>d", "a b,{/.}.err,c,d"),
        ("set -e; fit {} | sort >all || exit 1", "all"),
        ("sort {} >\"all\" && uniq all >later", "all"),
        ("while read x; do fit $x >inner; done <{} >all", "all"),
        ("fit >~/a >*.b >{c,d} >\"$(e)\" $(f >g)", ""),
        ("cd {} && sort data > sorted", ""),
        ("cd {}; sort data > sorted", ""),
        (". ./enter {}; fit >all", ""),
        ("exec 9>lock; flock 9; fit {} >all", ""),
        ("(flock 9; fit {}) 9>lock", ""),
        ("[ {} = 1 ] && head -1 in >all", ""),
        ("test -s {} || exit 0; cat {} >all", ""),
        ("until mkdir lock; do :; done; fit {} >all", ""),
        ("cat <<E >a\nb >c\nE", "a"),
        ("fit >all '", ""),
    ] {
        assert_eq!(ShellLine::parse(line).replaced_files().join(","), expected, "{line}");
    }
}

#[test]
fn a_pipe_is_a_single_bar_without_quotes() {
    for line in ["a | b", "a 2>&1|b", "a |& b", "a || b | c"] {
        assert!(ShellLine::parse(line).has_pipe(), "{line}");
    }
    for line in ["a || b", "a '|' \"|\" \\|", "a >| b", "a $(b | c)", "a # b | c"] {
        assert!(!ShellLine::parse(line).has_pipe(), "{line}");
    }
}

#[test]
fn a_variable_is_set_only_by_an_assignment_before_its_first_use() {
    for line in ["A=1; echo $A", "export A=1", "A=1 b", "for A in 1; do echo $A; done"] {
        assert!(ShellLine::parse(line).sets_variable("A"), "{line}");
    }
    for line in ["fit A=$A", "A=${A:-1}; echo $A", "echo $A; A=1", "BA=1", "echo A in $A"] {
        assert!(!ShellLine::parse(line).sets_variable("A"), "{line}");
    }
}

/// Runs on a test's thread, whose stack is as small as that of a coordinator's threads.
#[test]
fn deep_nesting_is_refused_without_a_crash() {
    let levels = [
        ("$(", ")"),
        ("( ", " )"),
        ("{ ", "; }"),
        ("\"$(a ", ")\""),
        ("${a:-", "}"),
        ("$((1+", "))"),
        ("if a; then ", "; fi"),
        ("a && ", ""),
        ("a >b | ", ""),
        ("cat <<E\n$(", "\n)\nE"),
        ("[[ ( ", ""),
        ("case a in (", ""),
    ];
    for (open, close) in levels {
        for depth in [40, 80, 120, 240, 8_000, 100_000] {
            let line = format!("{}a {{}} | b{}", open.repeat(depth), close.repeat(depth));
            let checked = ValueRules::for_line(&line).check_list(&[vec!["a b".to_owned()]], false);
            assert!(checked.is_err() || depth < 8_000, "{open}");
            forgive_early_readers(&line);
        }
    }
}

#[test]
fn no_text_crashes_the_reader() {
    let pieces: Vec<&str> =
        "a,é,\u{10ffff},{},{{1}}, , ,\n,\r,\0,',\",`,\\,$,$',$(,${,$((,(,),{,},[,],\
                             [[ , ]],<<E,<<'E',<<-,\nE\n,<,>,|,&&,;,#,=,%,:-,=~,if ,then ,case ,in "
            .split(',')
            .collect();
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..20_000 {
        let count = random.random_range(1..12);
        let line: String = (0..count).map(|_| *pieces.choose(&mut random).unwrap()).collect();

        ShellLine::parse(&line).fill(&["a b".to_owned()], 1);
        ValueRules::for_line(&line);
        forgive_early_readers(&line);
    }
}
