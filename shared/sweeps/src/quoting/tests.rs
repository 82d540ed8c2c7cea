use super::*;
use crate::value_rules::ValueRules;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::process::Command;

const VALUE: &str = "in/it's  $0; echo \"*\".csv";

/// Runs the script with [`VALUE`] in a real shell, and returns its output.
fn written(script: &str) -> String {
    let line = ShellLine::parse(script).fill(&[VALUE.to_owned()], 1);
    let output = Command::new("bash").args(["-c", &line]).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_script_of_version_19_is_shown_as_it_was_typed() {
    let script = "value_1=$1; shift; value_2=$1; shift; cp \"${value_1}\" \"out/${value_2}.png\"";
    let stored = ["/bin/sh", "-c", script, "sh", "{}", "{.}"].map(str::to_owned);
    let typed = ["/bin/sh", "-c", "cp {} \"out/{.}.png\""].map(str::to_owned);

    assert_eq!(without_arguments(&shell::join(&stored)), Some(shell::join(&typed)));
    assert_eq!(without_arguments("/bin/sh -c 'echo $1' sh {}"), None);
}

#[test]
fn a_value_stays_one_word_wherever_its_placeholder_stands() {
    for script in [
        "printf %s. {}",
        "printf %s. \"{}\"",
        "printf %s '{}.'",
        "printf %s. \"$(printf %s {})\"",
        "printf %s. \"$(printf %s \"{}\")\"",
        "printf %s. \"`printf %s \"{}\"`\"",
        "printf %s. \\{}",
        "# don't\nprintf %s. {}",
        "true;# don't\nprintf %s. {}",
        "label=$'it\\'s'; printf %s. {}",
        "printf %s $'{}\\056'",
        "printf %s. \"$(case x in x) printf %s \"{}\";; esac)\"",
        "printf %s. \"${unset:-\"{}\"}\"",
        ": \\\" '\\' \"it's (\"; printf %s. {}",
        "show() { printf %s. {}; }; show other",
        "printf %s {.} .csv.",
        "head -c -1 <<END\n{}.\nEND",
        ": <<END\nit's\nEND\nprintf %s. {}",
    ] {
        assert_eq!(written(script), format!("{VALUE}."), "{script}");
    }
    assert_eq!(written("printf %s, {//} {#}"), "in,1,");
    assert_eq!(written("printf %s, '{{3}}' {{{//}}}"), "{3},{in},");
    assert_eq!(written("cat - <(echo {//}) <<'E'\n{}\nE"), format!("{VALUE}\nin\n"));
}

/// Version 19 has filled these lines in this way.
#[test]
fn a_filled_line_keeps_its_fingerprint() {
    for (line, filled) in [
        ("a {} >{}.o; { b \\{}; }", "a 'v w' >'v w'.o; { b 'v w'; }"),
        ("a ${1} ${} '\\${}' \\${} {{}} {#}", "a ${1} ${} '\\${}' \\$'v w' {} 1"),
        ("a ${b:-{}} ${b%{}}", "a ${b:-'v w'} ${b%'v w'}"),
        (
            "case {} in {}) a;; esac; [[ {} == a ]]",
            "case 'v w' in 'v w') a;; esac; [[ 'v w' == a ]]",
        ),
        ("a \"{}\"", "value_1='v w'; a \"${value_1}\""),
        ("a \"${b:-{}}\"", "value_1='v w'; a \"${b:-${value_1}}\""),
        ("a '\\{}'", "value_1='v w'; a '\\'\"${value_1}\"''"),
        ("a $'\\t{}'", "value_1='v w'; a $'\\t'\"${value_1}\"''"),
        ("(a {})", "value_1='v w'; (a \"${value_1}\")"),
        ("a <(b {})", "value_1='v w'; a <(b \"${value_1}\")"),
        ("a=({})", "value_1='v w'; a=(\"${value_1}\")"),
        ("a # {}", "value_1='v w'; a # \"${value_1}\""),
    ] {
        assert_eq!(ShellLine::parse(line).fill(&["v w".to_owned()], 1), filled);
    }
}

const VALUE_PIECES: [&str; 20] = [
    " ",
    "  ",
    "\t",
    "'",
    "\"",
    "\\",
    "\n",
    "$(echo ran)",
    "`echo ran`",
    "$HOME",
    ";",
    ">",
    "*",
    "#",
    "~",
    "{}",
    "é",
    ")",
    "E",
    "\nE\n",
];
/// Commands that print the value between angle brackets.
const PRINTERS: [&str; 16] = [
    "printf '<%s>' {}",
    "printf '<%s>' \\{}",
    "printf %s '<{}>'",
    "printf %s \"<{}>\"",
    "printf %s $'\\x3c{}\\x3e'",
    "printf '<%s>' ${unset:-{}}",
    "printf %s \"<${unset:-{}}>\"",
    "printf %s \"<${unset:-\"{}\"}>\"",
    "v={}; printf '<%s>' \"$v\"",
    "v=({}); printf '<%s>' \"${v[@]}\"",
    "for v in {}; do printf '<%s>' \"$v\"; done",
    "head -c -1 2>&1 <<<\\<{}\\>",
    "head -c -1 <<E\n<{}>\nE",
    "head -c -1 <<'E'\n<{}>\nE",
    "head -c -1 <<-E | cat\n\t$(printf '<%s>' {})\n\tE",
    "printf '<%s' {}; head -c -1 <<E\n>`true`\nE",
];
/// Shell code that prints what `@` prints.
const SURROUNDINGS: [&str; 22] = [
    "true;# don't\n@",
    ": # \"(\n@",
    ": a#b \\ #'\n'\n@",
    "label=$'it\\'s'\n@",
    "label=$'a\\\\' other='b'\n@",
    ": \"it's\" '\"' \\' \\\" ${#}\n@",
    ": <<X\nit's \" (\nX\n@",
    ": <<X\nXY it's\nX\n@",
    ": <<'X'; :\n'\nX\n@",
    "[[ \"a'\" =~ ^a\\'(b|\"c\")?$ ]]\n@",
    ": | : | :\n@",
    "case x in x) @\n;; esac",
    "case x in (y|'z') ;; *) @\n;; esac",
    "printf %s \"$(@\n)\"",
    "printf %s \"`@\n`\"",
    "cat <(@\n)",
    "( @\n)",
    "{ @\n} | cat",
    "time { @\n}",
    "if true; then @\nfi",
    "f() { @\n}; f other",
    "head -c -1 <<Y\n$(@\n)\nY",
];

fn run_in_bash(line: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let output = Command::new("bash").args(["-c", line]).current_dir(&folder).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_hostile_value_in_generated_shell_arrives_unchanged_or_is_refused() {
    const SEEDS: u64 = 600;
    let mut arrived = 0;
    for seed in 0..SEEDS {
        let mut random = StdRng::seed_from_u64(seed);
        let mut text = (*PRINTERS.choose(&mut random).unwrap()).to_owned();
        for _ in 0..random.random_range(0..4) {
            text = SURROUNDINGS.choose(&mut random).unwrap().replace('@', &text);
        }
        let count = random.random_range(1..4);
        let values = vec![VALUE_PIECES.choose_multiple(&mut random, count).copied().collect()];

        // Not every combination is valid shell.
        let line = ShellLine::parse(&text);
        let is_valid = run_in_bash(&line.fill(&["plain".to_owned()], 1)) == "<plain>";
        let rules = ValueRules::for_line(&text);
        if !is_valid || rules.check_list(std::slice::from_ref(&values), false).is_err() {
            continue;
        }

        let filled = crate::pipefail::forgive_early_readers(&line.fill(&values, 1));
        assert_eq!(run_in_bash(&filled), format!("<{}>", values[0]), "seed {seed}: {filled}");
        arrived += 1;
    }
    assert!(arrived > SEEDS / 2, "only {arrived} values were accepted");
}
