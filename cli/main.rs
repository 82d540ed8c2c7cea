//! `lote`: the commands, the name of this build, and the manual.

#![deny(clippy::print_stdout, clippy::print_stderr, reason = "use `lote_terminal::streams`")]

use include_dir::{Dir, include_dir};
use std::process::ExitCode;

static DOCS: Dir = include_dir!("$CARGO_MANIFEST_DIR/../docs");
/// Other pages that the manual links to, by their paths in the repository.
const EXTRA_PAGES: [(&str, &[u8]); 4] = [
    ("README.md", include_bytes!("../README.md")),
    ("ARCHITECTURE.md", include_bytes!("../ARCHITECTURE.md")),
    ("CONTRIBUTING.md", include_bytes!("../CONTRIBUTING.md")),
    ("deploy/README.md", include_bytes!("../deploy/README.md")),
];

fn collect_files(folder: &'static Dir<'static>, pages: &mut Vec<(String, &'static [u8])>) {
    pages.extend(
        folder.files().map(|file| (format!("docs/{}", file.path().display()), file.contents())),
    );
    folder.dirs().for_each(|subfolder| collect_files(subfolder, pages));
}

fn manual() -> Vec<(String, &'static [u8])> {
    let mut pages = EXTRA_PAGES.map(|(path, text)| (path.to_owned(), text)).to_vec();
    collect_files(&DOCS, &mut pages);
    pages
}

fn main() -> ExitCode {
    lote_cli::main(env!("LOTE_BUILD"), manual, lote_slurm::main)
}
