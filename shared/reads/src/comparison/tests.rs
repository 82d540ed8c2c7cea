use super::*;
use crate::list::{Blindness, Entry, Fact, Listing, Place};
use lote_shared::snapshots::index::{EntryContent, TreeEntry, TreeIndex};
use std::os::unix::ffi::OsStrExt;

const SITE: Digest = Digest(7);
const LIST: ListId = ListId { common: Digest(1), own: Digest(2) };

/// Files by their paths. A text that begins with `->` is a link.
#[derive(Default)]
struct Machine {
    files: BTreeMap<PathBuf, &'static str>,
    touched: BTreeSet<PathBuf>,
    accessed: BTreeSet<PathBuf>,
}

fn stamp_of(text: &str) -> FileStamp {
    let bytes = text.len() as u64;
    FileStamp { inode: Digest::of([text]).0, bytes, modified_ns: 0, changed_ns: Some(0) }
}

fn content_of(text: &str) -> FileContent {
    FileContent { hash: [Digest::of([text]).0 as u8; 32], is_program: false }
}

impl LocalFiles for Machine {
    fn look(&mut self, path: &Path) -> Found {
        self.accessed.insert(path.to_owned());
        match self.files.get(path) {
            Some(text) if text.starts_with("->") => Found::Link(text[2..].into()),
            Some(text) => Found::File(stamp_of(text)),
            None if self.files.keys().any(|file| file.starts_with(path)) => Found::Folder,
            None => Found::Missing,
        }
    }

    fn may_read(&mut self, path: &Path) -> bool {
        self.look(path) != Found::Missing && self.files.get(path) != Some(&"closed")
    }

    fn list(&mut self, folder: &Path) -> Option<Vec<Vec<u8>>> {
        let below = self.files.keys().filter_map(|file| file.strip_prefix(folder).ok());
        Some(below.filter_map(|path| Some(path.iter().next()?.as_bytes().to_vec())).collect())
    }

    fn summarize(&mut self, folder: &Path) -> Option<Digest> {
        self.list(folder).map(Digest::of)
    }

    fn find_program(&mut self, name: &Path, folders: &[PathBuf]) -> Option<PathBuf> {
        folders.iter().map(|folder| folder.join(name)).find(|path| self.files.contains_key(path))
    }

    fn content(&mut self, path: &Path) -> Option<FileContent> {
        self.files.get(path).map(|text| content_of(text))
    }

    fn remember(&mut self, _: &Path) {}

    fn is_only_touched(&mut self, path: &Path, _: FileStamp) -> bool {
        self.touched.contains(path)
    }

    fn text(&mut self, path: &Path) -> Option<Vec<u8>> {
        Some({
            self.accessed.insert(path.to_owned());
            self.files.get(path).copied().unwrap_or_default().into()
        })
    }

    fn delivering_stage(&mut self, folder: &Path) -> Option<String> {
        self.files.get(&folder.join(".lote-stage")).map(|stage| (*stage).to_owned())
    }
}

struct Stage {
    machine: Machine,
    surroundings: Surroundings,
    command: StageCommand,
    common: ListPart,
    own: ListPart,
}

impl Stage {
    fn new(files: &[(&str, &'static str)], facts: &[(&str, Fact)]) -> Stage {
        let to_entry = |(path, fact): &(&str, Fact)| {
            let place = match path.split('/').nth(1) {
                _ if !path.starts_with('/') => Place::Task,
                Some("nfs") => Place::Network,
                _ => Place::Machine,
            };
            Entry { path: path.as_bytes().to_vec(), place, fact: fact.clone() }
        };
        let common = ListPart { site: Some(SITE), machine: "here".into(), ..ListPart::default() };
        let files = files.iter().map(|(path, text)| (PathBuf::from(path), *text)).collect();

        Stage {
            machine: Machine { files, ..Machine::default() },
            surroundings: Surroundings {
                stage: "fit".to_owned(),
                folder: "/p".into(),
                home: Some("/home".into()),
                temporary_folders: vec!["/tmp".into()],
                site: SITE,
                machines: vec!["here".into()],
                ..Surroundings::default()
            },
            command: StageCommand::default(),
            own: ListPart { entries: facts.iter().map(to_entry).collect(), ..common.clone() },
            common,
        }
    }

    /// The container `m` stands for the user's folder. Every other one has the files `stored`.
    fn set_inputs(&mut self, inputs: &str, stored: &str) {
        let inputs = Vec::from_iter(inputs.split(' ').map(str::to_owned));
        self.command.input_sources = InputSource::group(inputs.iter(), "m");
        for source in &mut self.command.input_sources {
            source.stored_files = stored.split_whitespace().map(str::to_owned).collect();
        }
    }

    fn change(&mut self) -> Option<Change> {
        let parts = [(LIST.common, self.common.clone()), (LIST.own, self.own.clone())].into();
        let command = Some(&self.command);
        let mut found = compare(&[LIST], &parts, &self.surroundings, command, &mut self.machine);
        found.changes.remove(&LIST)
    }
}

fn file(text: &str) -> Fact {
    Fact::File(stamp_of(text))
}

fn names(names: &str, is_import: bool) -> Listing {
    Listing { names: names.split_whitespace().map(Vec::from).collect(), is_import }
}

#[test]
fn a_file_that_is_no_longer_sent_is_gone() {
    let facts = [("fit.ini", Fact::Content(content_of("one")))];
    let mut stage = Stage::new(&[("/p/fit.ini", "one")], &facts);
    stage.command.project.trees.push(("/p".into(), Default::default()));

    assert_eq!(stage.change(), Some(Change::Gone("/p/fit.ini".into())));
}

#[test]
fn a_list_is_outdated_by_what_differs_from_it() {
    let files = [
        ("/d/a", "one"),
        ("/d/link", "->a"),
        ("/d/a~", ""),
        ("/d/out/.lote-stage", "fit"),
        ("/p/earlier/.lote-stage", "prepare"),
        ("/p/out/.lote-stage", "fit"),
        ("/local.ini", ""),
        ("/tmp/data/new", ""),
        ("/p/fit.ini", "one"),
        ("/p/.git/HEAD", ""),
        ("/tmp/lock", ""),
    ];
    for (path, fact, expected) in [
        ("/d/a", file("one"), None),
        ("/d/a", file("two"), Some(Change::Changed("/d/a".into()))),
        ("/d/b", file("one"), Some(Change::Gone("/d/b".into()))),
        ("/d/a", Fact::Missing, Some(Change::Appeared("/d/a".into()))),
        ("/d/link", Fact::Link("b".into()), Some(Change::Changed("/d/link".into()))),
        ("/d", Fact::Listing(names("a link", false)), None),
        ("/d", Fact::Listing(names("link", false)), Some(Change::Appeared("/d/a".into()))),
        ("/d", Fact::Summary(Digest(0)), Some(Change::Changed("/d".into()))),
        ("/tmp/lock", Fact::Missing, None),
        ("/tmp", Fact::Listing(names("", false)), None),
        ("/tmp/data", Fact::Listing(names("new other", false)), None),
        (
            "/tmp/data",
            Fact::Listing(names("", false)),
            Some(Change::Appeared("/tmp/data/new".into())),
        ),
        ("out", Fact::Missing, None),
        ("earlier", Fact::Missing, Some(Change::Lacked("/p/earlier".into()))),
        ("../local.ini", Fact::Missing, Some(Change::Lacked("/local.ini".into()))),
        ("fit.ini", Fact::Content(content_of("one")), None),
        ("fit.ini", Fact::Content(content_of("two")), Some(Change::Changed("/p/fit.ini".into()))),
        ("fit.ini", Fact::Missing, Some(Change::Lacked("/p/fit.ini".into()))),
        (".git/HEAD", Fact::Missing, None),
    ] {
        assert_eq!(Stage::new(&files, &[(path, fact)]).change(), expected, "{path}");
    }
}

#[test]
fn touched_written_and_ignored_files_do_not_count() {
    let files = [("/d/a", "two")];
    let mut touched = Stage::new(&files, &[("/d/a", file("one"))]);
    touched.machine.touched.insert("/d/a".into());
    assert_eq!(touched.change(), None);

    let mut ignored = Stage::new(&files, &[("/d/a", file("one"))]);
    ignored.surroundings.ignored.push("/d".into());
    assert_eq!(ignored.change(), None);

    let facts = [("/d", Fact::Listing(names("", false))), ("/d/a", Fact::Written)];
    assert_eq!(Stage::new(&files, &facts).change(), None);
}

#[test]
fn a_file_that_tasks_read_and_write_counts_if_somebody_else_edits_it() {
    for (path, today, left, counts) in [
        ("/d/settings", "edited", Some("default"), true),
        ("/d/settings", "default", Some("default"), false),
        ("/d/db-wal", "a commit", None, true),
        ("/d/lock", "", None, false),
        ("/home/.toolrc", "edited", Some("default"), true),
        ("/home/.tool/history", "longer", Some("short"), false),
    ] {
        let facts = [(path, Fact::Updated(left.map(stamp_of)))];
        assert_eq!(Stage::new(&[(path, today)], &facts).change().is_some(), counts, "{path}");
    }
}

#[test]
fn a_folder_that_a_task_has_made_can_get_files() {
    let facts = [("/d", Fact::Written), ("/d", Fact::Listing(names("", false)))];
    assert_eq!(Stage::new(&[], &facts).change(), None);
    assert_eq!(Stage::new(&[("/d/a", "")], &facts).change(), Some(Change::Appeared("/d/a".into())));
}

#[test]
fn a_remote_lacks_the_users_folder_and_the_targets_of_its_links() {
    let files = [("/p/fit.ini", ""), ("/p/data", "->../d"), ("/d/a", "")];
    let mut absolute = Stage::new(&files, &[("/p/fit.ini", Fact::Missing)]);
    absolute.own.site = None;
    assert_eq!(absolute.change(), Some(Change::Lacked("/p/fit.ini".into())));

    let content = Some(EntryContent::Link { target: "../d".into() });
    let entries = vec![TreeEntry { path: "data".into(), content, ..TreeEntry::default() }];
    for (found, expected) in
        [(Fact::Missing, Some(Change::Lacked("/d".into()))), (Fact::Folder, None)]
    {
        let mut linked = Stage::new(&files, &[("data", Fact::Link("../d".into())), ("/d", found)]);
        linked.own.site = None;
        let index = TreeIndex { entries: entries.clone(), ..TreeIndex::default() };
        linked.command.project.trees.push(("/p".into(), index));
        assert_eq!(linked.change(), expected);
    }
}

#[test]
fn a_remote_lacks_what_the_line_names_next_to_the_users_folder() {
    for (line, missing, is_lacked) in [
        ("cat ../d/*", "/d", true),
        ("cat ../d/a", "../d/a", true),
        ("cat ../e/b", "/e/b", false),
        ("cat a", "/d/a", false),
    ] {
        let mut stage = Stage::new(&[("/d/a", "")], &[(missing, Fact::Missing)]);
        stage.own.site = None;
        stage.command.texts.push(line.into());
        assert_eq!(stage.change().is_some(), is_lacked, "{line}");
    }
}

#[test]
fn an_import_counts_only_for_modules_that_the_code_names() {
    let facts = [("/d", Fact::Listing(names("fit.py", true))), ("/d/fit.py", file("import fast"))];
    for (new_file, counts) in
        [("/d/plot.py", false), ("/d/fast.md", false), ("/d/fast/a.py", true), ("/d/a.pth", true)]
    {
        let files = [("/d/fit.py", "import fast"), (new_file, "")];
        assert_eq!(Stage::new(&files, &facts).change().is_some(), counts, "{new_file}");
    }
}

#[test]
fn a_listing_of_a_scratch_folder_lacks_what_the_line_names() {
    for (line, listing, is_lacked) in [
        ("cat *.csv", names(".out", false), true),
        ("cat *.csv", names(".csv", false), false),
        ("cat *.out", names(".out", false), false),
        ("try: import helper", names("", true), true),
        ("import helper", names("helper.py", true), false),
        ("print('helper')", names("", true), false),
        ("glob('raw_sample_*')", names(".out", false), true),
        ("cat raw* >all", names(".out", false), true),
        ("cat raw_*", names(".dat", false), false),
        ("cat raw_*.out", names(".out", false), false),
        ("print(raw*2)", names(".out", false), false),
        ("find . -name '*.tsv'", names(".out", false), true),
        ("Path().rglob('*.tsv')", names(".out", false), true),
        ("find . -name '*.tsv'", names(".tsv", false), false),
        ("grep -r x --include '*.tsv'", names(".out", false), true),
        ("find . -name '*.sum'", names(".out", false), false),
    ] {
        let files = [
            ("/p/a.csv", ""),
            ("/p/helper.py", ""),
            ("/p/raw_sample_07.dat", ""),
            ("/p/data/2025/b.tsv", ""),
            ("/p/sums/.lote-stage", "sums"),
            ("/p/sums/a.sum", ""),
        ];
        let mut stage = Stage::new(&files, &[("", Fact::ScratchListing(listing))]);
        stage.command.texts.push(line.into());
        assert_eq!(matches!(stage.change(), Some(Change::Lacked(_))), is_lacked, "{line}");
    }
}

#[test]
fn a_variable_counts_if_the_code_names_it() {
    let files =
        [("/usr/lib/x.so", "THREADS TERM LINES app"), ("/p/a.py", "'MY_' + key, HF_TOKEN, WINDOW")];
    let own = Fact::Content(content_of(files[1].1));
    let facts = [("/usr/lib/x.so", Fact::Library), ("a.py", own)];
    for (name, counts) in [
        ("THREADS", true),
        ("MY_RATE", true),
        ("LC_ALL", true),
        ("WINDOW", true),
        ("LINES", false),
        ("APP_RATE", false),
        ("TERM", false),
        ("HF_TOKEN", false),
        ("PATH", false),
    ] {
        let mut stage = Stage::new(&files, &facts);
        stage.command.variables.insert(name.to_owned(), Digest(1));
        assert_eq!(stage.change().is_some(), counts, "{name}");

        stage.command.ignored_variables.insert(name.to_owned());
        assert_eq!(stage.change(), None, "{name}");
    }
}

#[test]
fn path_counts_if_it_finds_another_program() {
    for (search_path, counts) in [("/new:/usr/bin", true), ("/other:/usr/bin", false)] {
        let mut stage = Stage::new(&[("/usr/bin/tool", ""), ("/new/tool", "")], &[]);
        stage.common.commands.insert("tool".into(), Some("/usr/bin/tool".into()));
        stage.command.variables.insert("PATH".to_owned(), Digest(1));
        stage.command.search_path = search_path.to_owned();
        assert_eq!(stage.change().is_some(), counts, "{search_path}");
    }
}

#[test]
fn another_machine_shares_only_network_files() {
    for (path, counts) in [("/d/a", false), ("/nfs/a", true), ("/nfs/unmounted/a", false)] {
        let mut stage = Stage::new(&[("/d/a", "two"), ("/nfs/a", "two")], &[(path, file("one"))]);
        stage.own.machine = "there".into();
        assert_eq!(stage.change().is_some(), counts, "{path}");
    }
}

#[test]
fn a_list_from_a_remote_reaches_nothing_outside_the_project() {
    let files = [("/secret/key", "WORD"), ("/p/link", "->/secret"), ("/p/link/key", "WORD")];
    for path in ["/secret/key", "../secret/key", "link/key", "/p/../secret/key"] {
        let content = Fact::Content(content_of(""));
        for fact in [file("WORD"), Fact::Library, Fact::Missing, Fact::Denied, content] {
            let mut stage = Stage::new(&files, &[(path, fact)]);
            stage.own.site = Some(Digest(8));
            stage.surroundings.roots.push("/p".into());
            stage.command.variables.insert("WORD".to_owned(), Digest(1));

            assert!(!matches!(stage.change(), Some(Change::Variable { .. })), "{path}");
            assert!(!stage.machine.accessed.iter().any(|path| path.ends_with("key")), "{path}");
        }
    }
}

#[test]
fn an_unobserved_task_is_compared_by_what_it_was_sent() {
    let mut stage = Stage::new(&[], &[]);
    stage.common.blindness =
        Some(Blindness { reason: String::new(), sent: Digest(0), is_temporary: false });
    assert_eq!(stage.change(), None);

    stage.command.variables.insert("ANY".to_owned(), Digest(1));
    assert_eq!(stage.change(), Some(Change::of_variable("ANY")));

    stage.command.sent = Digest(1);
    assert_eq!(stage.change(), Some(Change::Sent));
}

#[test]
fn a_task_that_was_unobserved_for_a_while_runs_once_in_the_next_command() {
    let mut stage = Stage::new(&[], &[]);
    stage.common.blindness =
        Some(Blindness { reason: String::new(), sent: Digest(0), is_temporary: true });
    assert_eq!(stage.change(), Some(Change::Unobserved));

    stage.command.has_run = true;
    assert_eq!(stage.change(), None);
}

#[test]
fn a_lost_list_causes_a_run() {
    let surroundings = Surroundings::default();
    let found = compare(&[LIST], &BTreeMap::new(), &surroundings, None, &mut Machine::default());
    assert_eq!(found.changes[&LIST], Change::Lost);
}

#[test]
fn a_look_alike_is_mixed_only_if_a_search_for_inputs_has_found_it() {
    for (script, resemblance, is_import, is_mixed) in [
        ("listdir()", Resemblance::Folder, false, true),
        ("listdir(); open('old.n')", Resemblance::Folder, false, false),
        ("name.endswith('.n')", Resemblance::Ending, false, true),
        ("open(name + '.n')", Resemblance::Ending, true, false),
        ("tar cf all .", Resemblance::Ending, false, false),
        ("rglob('*.n')", Resemblance::EndingBelow, false, true),
        ("grep -r x --include '*.n'", Resemblance::EndingBelow, false, true),
    ] {
        let facts = [
            ("merge.py", Fact::Content(content_of(script))),
            ("old.n", Fact::Content(content_of("1"))),
            ("", Fact::ScratchListing(names(".n .py merge.py", is_import))),
        ];
        let mut stage = Stage::new(&[("/p/merge.py", script), ("/p/old.n", "1")], &facts);
        stage.command.look_alikes.insert("/p/old.n".into(), resemblance);
        stage.command.look_alikes.insert("/p/unread.n".into(), resemblance);

        assert_eq!(stage.change(), is_mixed.then(|| Change::Mixed("/p/old.n".into())), "{script}");
    }
}

#[test]
fn a_look_alike_that_a_search_has_opened_is_mixed_without_a_pattern() {
    let facts = [
        ("old.n", Fact::Content(content_of("1"))),
        ("old.n", Fact::Opened),
        ("", Fact::ScratchListing(names(".n", false))),
    ];
    for (line, is_mixed) in [("grep -rh . .", true), ("ls; cat old.n", false)] {
        let mut stage = Stage::new(&[("/p/old.n", "1")], &facts);
        stage.command.look_alikes.insert("/p/old.n".into(), Resemblance::Ending);
        stage.command.texts.push(line.into());
        assert_eq!(stage.change(), is_mixed.then(|| Change::Mixed("/p/old.n".into())), "{line}");
    }
}

#[test]
fn a_listing_of_a_folder_of_local_inputs_lacks_its_other_files() {
    let files = [("/p/fq/a1", ""), ("/p/fq/a2", ""), ("/p/fq/.keep", ""), ("/p/fq/a1~", "")];
    for (seen, inputs, ignored, is_lacked) in [
        ("a1", "m/fq/a1", "/other", true),
        ("a1", "m/fq/a1 m/fq/a2", "/other", true),
        ("a1 a2", "m/fq/a1", "/other", false),
        ("a1", "m/other/a1", "/other", false),
        ("a1", "m/fq/a1", "/p/fq", false),
        ("a1", "m/fq/a1", "/p/fq/a2", false),
    ] {
        let mut stage = Stage::new(&files, &[("fq", input_listing(seen, &[]))]);
        stage.set_inputs(inputs, "");
        stage.surroundings.ignored.push(ignored.into());

        let expected = is_lacked.then(|| Change::Unlisted("/p/fq/a2".into()));
        assert_eq!(stage.change(), expected, "{seen} {inputs} {ignored}");
    }
}

#[test]
fn a_shells_listing_lacks_only_what_its_patterns_match() {
    let files = [("/p/fq/a1", ""), ("/p/fq/a2", "")];
    for (pattern, is_lacked) in [("a*", true), ("*1", false)] {
        let mut stage = Stage::new(&files, &[("fq", input_listing("a1", &[pattern]))]);
        stage.set_inputs("m/fq/a1", "");
        assert_eq!(stage.change().is_some(), is_lacked, "{pattern}");
    }
}

#[test]
fn a_listing_of_the_top_folder_lacks_what_no_task_gets_if_the_code_has_a_pattern() {
    let files = [("/p/a1.fq", ""), ("/p/a2.fq", "")];
    let stored = "a1.fq a2.fq a.idx";
    for (line, inputs, expected) in [
        ("cat $s*.fq", "m/a1.fq", Some(Change::Lacked("/p/a2.fq".into()))),
        ("cat $s*.fq", "m/a1.fq m/a2.fq", None),
        ("cat $s*.fq", "m/a1.fq c/a1.fq c/a2.fq", None),
        ("ls; cat a1.fq", "m/a1.fq", None),
        ("cat $s*.fq", "c/a1.fq", Some(Change::Unlisted("lote:c/a2.fq".into()))),
        ("cat $s*.fq", "c/a1.fq c/a2.fq", None),
        ("cat $s*.fq", "c/", None),
        ("cat *.idx", "c/a1.fq", Some(Change::Unlisted("lote:c/a.idx".into()))),
        ("cat i/*.idx", "c/a1.fq i=lote:c/a.idx", None),
    ] {
        let mut stage = Stage::new(&files, &[("", Fact::ScratchListing(names(".fq", false)))]);
        stage.set_inputs(inputs, stored);
        stage.command.texts.push(line.into());
        assert_eq!(stage.change(), expected, "{line} {inputs}");

        stage.own.is_of_version_19 = true;
        assert_eq!(stage.change(), None, "{line} {inputs}");
    }
}

#[test]
fn a_task_lacks_the_stored_files_that_it_has_searched_for() {
    let stored = "fq/.git/HEAD fq/a1.fq fq/a2.fq fq/a.log fq/b/1.fq fq/c/1.fq";
    let listing = |seen| input_listing(seen, &[]);
    for (inputs, path, fact, lacked) in [
        ("c/fq/a1.fq", "fq", listing("a1.fq"), Some("lote:c/fq/a2.fq")),
        ("in=lote:c/fq/a1.fq", "in/fq", listing("a1.fq"), Some("lote:c/fq/a2.fq")),
        ("c/fq/a1.fq c/fq/a2.fq", "fq", listing("a1.fq"), None),
        ("c/fq/b/", "fq", listing("b"), None),
        ("c/fq/a1.fq c/fq/a2.fq", "fq/a2.fq", Fact::Missing, Some("lote:c/fq/a2.fq")),
        ("c/fq/b/", "fq/c", Fact::Missing, Some("lote:c/fq/c")),
        ("c/fq/a1.fq", "fq/a", Fact::Missing, None),
        ("c/fq/a1.fq", "fq/.git", Fact::Missing, None),
        ("in=lote:c/fq/a1.fq", "fq/a2.fq", Fact::Missing, None),
    ] {
        let mut stage = Stage::new(&[], &[(path, fact)]);
        stage.set_inputs(inputs, stored);
        let change = stage.change();
        let found = change.as_ref().and_then(Change::wrong_file);
        assert_eq!(found, lacked.map(Path::new), "{inputs} {path}");

        stage.surroundings.ignored.push("lote:c/fq/".into());
        assert_eq!(stage.change(), None, "{inputs} {path}");
    }
}

#[test]
fn a_path_that_the_task_has_made_counts_once_the_project_has_it() {
    let mut stage = Stage::new(&[("/p/conf", "")], &[("conf", Fact::Created)]);
    assert_eq!(stage.change(), None);

    let content = Some(EntryContent::Folder);
    let entries = vec![TreeEntry { path: "conf".into(), content, ..TreeEntry::default() }];
    stage.command.project.trees.push(("/p".into(), TreeIndex { entries, ..TreeIndex::default() }));
    assert_eq!(stage.change(), Some(Change::Appeared("/p/conf".into())));
}

#[test]
fn a_new_name_in_a_temporary_folder_counts_if_it_matches_a_pattern_of_the_line() {
    for (pattern, counts) in [("x*.csv", true), ("*.tsv", false), ("*", false)] {
        let facts = [("/tmp", Fact::Listing(names("", false)))];
        let mut stage = Stage::new(&[("/tmp/x2.csv", "")], &facts);
        stage.command.name_patterns.insert(pattern.to_owned());
        assert_eq!(stage.change().is_some(), counts, "{pattern}");
    }
}

#[test]
fn an_earlier_stage_has_lacked_the_file_that_it_looked_for() {
    let mut stage = Stage::new(&[("/p/extra", "")], &[("extra", Fact::Missing)]);
    let parts = [(LIST.common, stage.common), (LIST.own, stage.own)].into();
    let found = compare(&[LIST], &parts, &stage.surroundings, None, &mut stage.machine);
    assert_eq!(found.changes[&LIST], Change::Lacked("/p/extra".into()));
}

#[test]
fn a_denial_counts_if_the_user_may_read_the_path() {
    let files = [("/d/a", ""), ("/d/b", "closed"), ("/d/.git/HEAD", "")];
    for (path, counts) in
        [("/d/a", true), ("/d", true), ("/d/b", false), ("/d/c", false), ("/d/.git/HEAD", false)]
    {
        for machine in ["here", "there"] {
            let mut stage = Stage::new(&files, &[(path, Fact::Denied)]);
            stage.own.machine = machine.into();
            assert_eq!(stage.change(), counts.then(|| Change::Denied(path.into())), "{path}");
        }
    }
}

#[test]
fn a_task_with_another_home_lacks_what_its_code_names_there() {
    let files = [("/home/.fitrc", ""), ("/home/data/a", "")];
    for (missing, line, is_lacked) in [
        (".fitrc", "open(expanduser('~/.fitrc'))", true),
        (".fitrc", "Path.home() / '.fitrc'", true),
        (".fitrc", "fit", false),
        (".other", "cat ~/.other", false),
        ("data/a", "cat ~/data/$name", true),
        ("data/a", "cat data/a", false),
    ] {
        let mut stage = Stage::new(&files, &[(missing, Fact::Missing)]);
        stage.command.texts.push(line.into());
        assert_eq!(matches!(stage.change(), Some(Change::AtHome(_))), is_lacked, "{line}");

        stage.command.ignored_variables.insert("HOME".to_owned());
        assert_eq!(stage.change(), None, "{line}");
    }
}

#[test]
fn a_result_of_version_19_fails_no_newer_guess() {
    let files =
        [("/home/.env", ""), ("/home/data/a", ""), ("/p/old/b.tsv", ""), ("/p/ref/c.n", "1")];
    let top = || ("", Fact::ScratchListing(names(".out", false)));
    let reference = vec![
        top(),
        ("ref", Fact::ScratchListing(names(".n", false))),
        ("ref/c.n", Fact::Content(content_of("1"))),
    ];

    for (line, facts, stays_current) in [
        ("test -e .env", vec![(".env", Fact::Missing)], true),
        ("test -e ~/.env", vec![(".env", Fact::Missing)], false),
        ("test -e ~/data/a", vec![("data/a", Fact::Missing)], false),
        ("rm -f *.tsv", vec![top()], true),
        ("find . -name '*.tsv'", vec![top()], false),
        ("cat *.n ref/*.n", reference.clone(), true),
        ("find . -name '*.n'", reference, false),
    ] {
        let mut stage = Stage::new(&files, &facts);
        stage.command.texts.push(line.into());
        stage.command.look_alikes.insert("/p/ref/c.n".into(), Resemblance::EndingBelow);
        assert!(stage.change().is_some_and(|it| it.wrong_file().is_some()), "{line}");

        stage.own.is_of_version_19 = true;
        assert_eq!(stage.change().is_none(), stays_current, "{line}");
    }
}

#[test]
fn after_the_run_no_change_hides_a_wrong_file() {
    let facts = [("/d/a", file("one")), ("", Fact::ScratchListing(names(".out", false)))];
    let mut stage = Stage::new(&[("/d/a", "two"), ("/p/a.csv", "")], &facts);
    stage.command.texts.push("cat *.csv".into());
    stage.command.has_run = true;
    assert_eq!(stage.change(), Some(Change::Lacked("/p/a.csv".into())));
}

#[test]
fn data_is_not_absent_if_the_other_part_has_found_some() {
    let mut stage = Stage::new(&[("/d/a", "")], &[("/d/b", Fact::Missing), ("/d/a", file(""))]);
    stage.command.texts.push("cat ../d/*".into());
    stage.own.site = None;
    stage.common.site = None;

    stage.common.entries.extend(stage.own.entries.pop());
    assert_eq!(stage.change(), None);
    stage.common.entries.clear();
    assert_eq!(stage.change(), Some(Change::Lacked("/d".into())));
}

#[test]
fn a_changed_variable_comes_with_the_file_that_names_it() {
    let files = [("/usr/lib/x.so", "THREADS"), ("/p/in/form", "$RATE")];
    for (name, file) in
        [("THREADS", Some("/usr/lib/x.so")), ("RATE", Some("/p/in/form")), ("SEED", None)]
    {
        let mut stage = Stage::new(&files, &[("/usr/lib/x.so", Fact::Library)]);
        stage.command.texts.push("fit $SEED".into());
        stage.command.local_inputs.push("/p/in/form".into());
        stage.command.variables.insert(name.to_owned(), Digest(1));

        let named_in = file.map(PathBuf::from);
        assert_eq!(stage.change(), Some(Change::Variable { name: name.to_owned(), named_in }));
    }
}

#[test]
fn the_index_beside_a_database_does_not_count() {
    let files = [("/d/db", ""), ("/d/db-shm", "two"), ("/d/db-wal", "two"), ("/d/a-shm", "two")];
    for (path, counts) in [("/d/db-shm", false), ("/d/db-wal", true), ("/d/a-shm", true)] {
        assert_eq!(Stage::new(&files, &[(path, file("one"))]).change().is_some(), counts, "{path}");
    }
}

fn input_listing(seen: &str, patterns: &[&str]) -> Fact {
    let patterns = patterns.iter().map(|pattern| (*pattern).to_owned()).collect();
    Fact::InputListing { names: names(seen, false).names, patterns }
}
