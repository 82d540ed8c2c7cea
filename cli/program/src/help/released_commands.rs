//! Checks that this build accepts every command line that the last release accepted.
//!
//! To record a release, run these tests and those of `cli/slurm/src/released_options.rs` with
//! `LOTE_RECORD_RELEASE=COMMIT`.

use clap::{Arg, Command, CommandFactory};

const LAST_RELEASE: &str = include_str!("../../../tests/release-6313fcf9.txt");

/// One line for this command and for each subcommand, in the format that [`find_missing`] reads.
fn record_lines(command: &Command, path: &str) -> Vec<String> {
    let positionals = command.get_positionals().map(|argument| {
        let name = argument.get_id().as_str().to_uppercase();
        if argument.is_required_set() { format!(" <{name}>") } else { format!(" [{name}]") }
    });

    let options = command.get_arguments().filter(|argument| !argument.is_positional());
    // Skip `--help` and `--version`, which clap adds to every command.
    let options = options.filter(|option| !["help", "version"].contains(&option.get_id().as_str()));
    let options: String =
        options.flat_map(spellings).map(|spelling| format!(" {spelling}")).collect();

    let mut lines = vec![format!("{path}{}:{options}", positionals.collect::<String>())];
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help")
    {
        for name in std::iter::once(subcommand.get_name()).chain(subcommand.get_all_aliases()) {
            lines.extend(record_lines(subcommand, &format!("{path} {name}")));
        }
    }
    lines
}

/// Each way to write an option.
fn spellings(option: &Arg) -> Vec<String> {
    let longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
    let names = option.get_short().map(|short| format!("-{short}")).into_iter();
    let names = names.chain(longs.map(|long| format!("--{long}")));

    let values = option.get_possible_values();
    let values: Vec<&str> = values.iter().flat_map(|value| value.get_name_and_aliases()).collect();
    let with_value = option.get_action().takes_values().then(|| format!("={}", values.join(",")));
    let suffixes: Vec<String> =
        may_stand_alone(option).then(String::new).into_iter().chain(with_value).collect();
    names.flat_map(|name| suffixes.iter().map(move |end| format!("{name}{end}"))).collect()
}

fn may_stand_alone(option: &Arg) -> bool {
    !option.get_action().takes_values()
        || option.get_num_args().is_some_and(|count| count.min_values() == 0)
}

fn find_option<'a>(command: &'a Command, option: &str) -> Option<&'a Arg> {
    let mut arguments = command.get_arguments();
    match option.strip_prefix("--") {
        Some(long) => arguments.find(|argument| {
            argument.get_long() == Some(long)
                || argument.get_all_aliases().unwrap_or_default().contains(&long)
        }),
        None => arguments.find(|argument| argument.get_short() == option.chars().nth(1)),
    }
}

/// Lists the parts of a recorded command that this build lacks:
/// `lote host remove <HOST>: --force --output=text,json`.
fn find_missing(lote: &Command, line: &str) -> Vec<String> {
    let (head, options) = line.split_once(':').expect("a colon");
    let words: Vec<&str> = head.split(' ').skip(1).collect();
    let is_argument = |word: &&&str| word.starts_with(['<', '[', '-']);

    let mut command = lote;
    for word in words.iter().take_while(|word| !is_argument(word)) {
        match command.find_subcommand(word) {
            Some(subcommand) => command = subcommand,
            None => return vec![format!("{head}: there is no `{word}`")],
        }
    }

    let mut missing = Vec::new();
    let positionals = words.iter().filter(|word| word.starts_with(['<', '['])).count();
    let required = words.iter().filter(|word| word.starts_with('<')).count();
    let current: Vec<&Arg> = command.get_positionals().collect();
    if current.len() < positionals
        || current.iter().filter(|current| current.is_required_set()).count() > required
    {
        missing.push(format!("{head}: takes other arguments"));
    }

    for option in options.split_whitespace() {
        let (name, values) =
            option.split_once('=').map_or((option, None), |(name, values)| (name, Some(values)));
        let Some(argument) = find_option(command, name) else {
            missing.push(format!("{head}: there is no {name}"));
            continue;
        };

        let possible = argument.get_possible_values();
        let accepts = |value: &str| {
            possible.is_empty()
                || possible.iter().any(|possible_value| possible_value.matches(value, false))
        };
        let values: Vec<&str> = values.into_iter().flat_map(|values| values.split(',')).collect();

        // A flag is recorded without `=`. An option with an optional value is recorded both with
        // and without `=`.
        let takes_values = argument.get_action().takes_values();
        let is_understood =
            if values.is_empty() { may_stand_alone(argument) } else { takes_values };
        if !is_understood || !values.iter().all(|value| value.is_empty() || accepts(value)) {
            missing.push(format!("{head}: {name} takes other values"));
        }
    }

    let required = command.get_opts().filter(|option| option.is_required_set());
    let is_known = |option: &&Arg| {
        option.get_long().is_some_and(|long| options.contains(&format!("--{long}=")))
    };
    missing.extend(
        required.filter(|option| !is_known(option)).map(|new| format!("{head}: wants {new}")),
    );
    missing
}

#[test]
fn all_commands_of_the_last_release_are_understood() {
    let mut lote = crate::LoteArguments::command();
    lote.build();
    let lines = LAST_RELEASE.lines().filter(|line| !line.starts_with('#'));
    let found: Vec<String> = lines.flat_map(|line| find_missing(&lote, line)).collect();
    assert!(found.is_empty(), "programs written against a release break:\n{}", found.join("\n"));
    for (line, lack) in [
        ("lote job sumbit:", "there is no `sumbit`"),
        ("lote job wait <JOB> <TASK>:", "takes other arguments"),
        ("lote job delete:", "takes other arguments"),
        ("lote job wait <JOB>: --never", "there is no --never"),
        ("lote job list: --output=text,xml", "--output takes other values"),
        ("lote job submit -- <COMMAND>...: --pool= --wait=", "--wait takes other values"),
        ("lote restore <SOURCE>:", "wants --data-dir"),
    ] {
        let found = find_missing(&lote, line);
        assert!(found.len() == 1 && found[0].contains(lack), "{line}: {found:?}");
    }
}

#[test]
fn the_commands_of_this_build_can_be_recorded() {
    let mut lote = crate::LoteArguments::command();
    lote.build();
    let lines = record_lines(&lote, "lote");
    assert!(
        lines.iter().any(|line| line.starts_with("lote job retry <JOB>: --id= ")),
        "{lines:#?}"
    );
    assert_eq!(
        lines.iter().flat_map(|line| find_missing(&lote, line)).collect::<Vec<_>>(),
        [""; 0]
    );
    if let Ok(commit) = std::env::var("LOTE_RECORD_RELEASE") {
        let head =
            format!("# Every command of release {commit}; an option with `=` takes a value.");
        std::fs::write(
            format!("../tests/release-{commit}.txt"),
            format!("{head}\n{}\n", lines.join("\n")),
        )
        .unwrap();
    }
}
