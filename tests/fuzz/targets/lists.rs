//! Argument lists after `:::`: each combination yields one task, whose values replace the
//! placeholders in the command.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lote_fuzz::bounded;
use lote_jobs::submit::lists::from_command;

fuzz_target!(|text: &str| {
    let words: Vec<String> = text.split(' ').map(str::to_owned).collect();
    // Skip inputs with `::::`, which would read files.
    if words.iter().any(|word| word.starts_with("::::")) {
        return;
    }
    let marks: Vec<usize> =
        (0..words.len()).filter(|at| [":::", ":::+"].contains(&words[*at].as_str())).collect();
    let ends = marks.iter().skip(1).copied().chain([words.len()]);
    let mut entries: Vec<Vec<&str>> = vec![vec![]];
    // `before` holds the combinations before the last `:::` list. `rows` holds that list's values,
    // zipped with its `:::+` lists.
    let (mut before, mut rows): (Vec<Vec<&str>>, Vec<Vec<&str>>) = (vec![vec![]], vec![]);
    let mut most = 1;
    for (mark, end) in marks.iter().zip(ends) {
        let source: Vec<&str> = words[mark + 1..end].iter().map(String::as_str).collect();
        if words[*mark] == ":::" || *mark == marks[0] {
            (before, rows) = (entries, source.iter().map(|word| vec![*word]).collect());
        } else {
            if rows.len() != source.len() {
                return;
            }
            rows = rows.iter().zip(&source).map(|(row, word)| with(row, word)).collect();
        }
        entries = before
            .iter()
            .flat_map(|entry| rows.iter().map(|row| [&entry[..], row].concat()))
            .collect();
        // Many short lists can validly yield a million tasks; skip such inputs.
        most = most.max(entries.len());
        if most > 2_000 {
            return;
        }
    }
    let read = bounded(text.len() * most, || from_command(&words));
    let Ok(Some(list)) = read else {
        let is_empty =
            marks.iter().any(|at| words.get(at + 1).is_none_or(|word| word.starts_with(":::")));
        let is_parallel = words.iter().any(|word| word.split('/').any(|part| part == "parallel"));
        assert!(marks.is_empty() || is_empty || is_parallel, "{read:?}");
        return;
    };
    let command = &words[..marks[0]];
    assert_eq!((list.command.as_slice(), list.entries.len()), (command, entries.len()));
    let has_mark = command.iter().any(|word| word.contains('{'));
    let found: Vec<_> = bounded(text.len() * entries.len(), || list.entries().collect());
    for ((number, values), found) in entries.iter().enumerate().zip(found) {
        assert_eq!(found.name, values.join(" "));
        if !has_mark {
            let expected: Vec<&str> =
                command.iter().map(String::as_str).chain(values.iter().copied()).collect();
            assert_eq!(found.command, expected);
        }
        let number = (number + 1).to_string();
        let marks = [
            ("{#}", &*number),
            ("{1}", values.first().unwrap_or(&"")),
            ("{-1}", values.last().unwrap_or(&"")),
        ];
        let simple = |word: &String| {
            let (mark, value) = marks.iter().find(|(mark, _)| word.contains(mark))?;
            (word.matches('{').count() == 1 && !word.contains("${"))
                .then(|| word.replace(mark, value))
        };
        for word in command.iter().filter_map(simple) {
            assert!(found.command.contains(&word), "{word:?} is missing in {:?}", found.command);
        }
    }
});

fn with<'a>(entry: &[&'a str], word: &'a str) -> Vec<&'a str> {
    [entry, &[word]].concat()
}
