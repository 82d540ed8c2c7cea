//! Finds the sections of the manual that answer a question.

use super::Manual;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

/// Maximum number of sections in a search result.
const HITS_MAX: usize = 12;
/// Maximum length of a search query.
const QUERY_MAX: usize = 200;
/// Maximum number of search words. Anyone may search, and each word costs time.
const WORDS_MAX: usize = 12;
/// The exact rules of Lote's behaviour. Users need some of them, such as those of formulas.
const BEHAVIOUR_FOLDER: &str = "docs/development/behaviour/";
/// Stop words, which the search ignores.
const STOP_WORDS: [&str; 41] = [
    "a", "an", "and", "are", "as", "at", "be", "by", "can", "do", "does", "for", "from", "get",
    "have", "how", "i", "if", "in", "is", "it", "me", "my", "of", "on", "or", "so", "that", "the",
    "there", "this", "to", "use", "what", "when", "where", "which", "who", "why", "will", "with",
];

/// A section that matches a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchHit<'a> {
    pub path: &'a str,
    /// The page's title.
    pub title: &'static str,
    pub heading: &'static str,
    /// The best matching paragraph, which may have several lines.
    pub line: &'static str,
}

struct ManualSection<'a> {
    path: &'a str,
    title: &'static str,
    heading: &'static str,
    paragraphs: Vec<&'static str>,
}

/// Strips the ending of a word: `upgrades`, `upgrading` and `upgraded` are `upgrad`.
fn stem(word: &str) -> String {
    let word = word.to_lowercase();
    let singular = word
        .strip_suffix('s')
        .filter(|word| word.len() > 2 && !word.ends_with('s'))
        .unwrap_or(&word);
    let stem = ["ing", "ed", "e"].iter().find_map(|ending| singular.strip_suffix(ending));
    stem.filter(|stem| stem.len() > 2).unwrap_or(singular).to_owned()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty())
}

fn starts_list_item(line: &str) -> bool {
    let marker = line.split(' ').next().unwrap_or_default();
    marker == "-" || marker.strip_suffix('.').is_some_and(|number| number.parse::<u8>().is_ok())
}

/// Splits a page into paragraphs, so that wrapping does not affect the search. Each list item,
/// table row, heading and line of code is a paragraph of its own.
fn paragraphs(text: &str) -> Vec<&str> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let mut is_code = false;
    let mut follows_prose = false;
    let mut end = 0;

    for line in text.split_inclusive('\n') {
        let start = end;
        end += line.len();

        let line = line.trim();
        let is_fence = line.starts_with("```");
        is_code ^= is_fence;
        let is_prose = !(is_code || is_fence || line.is_empty() || line.starts_with(['#', '|']));
        match ranges.last_mut() {
            Some(last) if follows_prose && is_prose && !starts_list_item(line) => last.end = end,
            _ => ranges.push(start..end),
        }
        follows_prose = is_prose;
    }
    ranges.into_iter().map(|range| text[range].trim_end()).collect()
}

fn sections<'a>(path: &'a str, text: &'static str) -> Vec<ManualSection<'a>> {
    let title = text.lines().find_map(|line| line.strip_prefix("# ")).unwrap_or_default();
    let mut sections = vec![ManualSection { path, title, heading: title, paragraphs: Vec::new() }];
    let mut is_code = false;
    for paragraph in paragraphs(text) {
        is_code ^= paragraph.starts_with("```");
        let heading = paragraph
            .strip_prefix("##")
            .filter(|_| !is_code)
            .map(|rest| rest.trim_start_matches('#').trim());
        if let Some(heading) = heading {
            sections.push(ManualSection { path, title, heading, paragraphs: Vec::new() });
        } else if let Some(section) = sections.last_mut().filter(|_| !paragraph.starts_with("# ")) {
            section.paragraphs.push(paragraph);
        }
    }
    sections
}

/// A search word and its weight. Rare words weigh most.
struct SearchTerm {
    stem: String,
    weight: u32,
}

/// Sums the weights of the search words that occur in `text`.
fn score(terms: &[SearchTerm], text: &str) -> u32 {
    let stems: BTreeSet<String> = words(text).map(stem).collect();
    terms.iter().filter(|word| stems.contains(&word.stem)).map(|word| word.weight).sum()
}

impl ManualSection<'_> {
    /// Returns the section's score and its best matching paragraph; `None` if the section does not
    /// match.
    fn rank(&self, terms: &[SearchTerm]) -> Option<(u32, &'static str)> {
        let body = self.paragraphs.join("\n");
        let total = score(terms, &format!("{} {} {body}", self.title, self.heading));
        if total == 0 {
            return None;
        }

        let best = self
            .paragraphs
            .iter()
            .copied()
            .max_by_key(|text| (score(terms, text), Reverse(text.len())));
        let best = best.unwrap_or_default();

        let bonus = 2 * score(terms, self.heading) + score(terms, self.title) + score(terms, best);
        // Rank guides above the detailed behaviour reference.
        let is_guide = !self.path.starts_with(BEHAVIOUR_FOLDER);
        Some(((3 * total + bonus) * if is_guide { 3 } else { 2 }, best))
    }
}

/// Whether the search covers this page. Developers' notes are left out: they use words such as
/// "sweep" and "pipeline" in other senses. The changelog is left out because it mentions most
/// features, and would displace the pages that explain them.
fn is_searched(path: &str) -> bool {
    let is_note = path.starts_with("docs/development/") && !path.starts_with(BEHAVIOUR_FOLDER);
    !is_note && !["ARCHITECTURE.md", "CONTRIBUTING.md", "docs/changelog.md"].contains(&path)
}

impl Manual {
    /// Returns the sections that match a query, the best match first.
    pub fn search(&self, query: &str) -> Vec<SearchHit<'_>> {
        let query = query.chars().take(QUERY_MAX).collect::<String>().to_lowercase();
        let stems: BTreeSet<String> = words(&query)
            .filter(|word| !STOP_WORDS.contains(word))
            .take(WORDS_MAX)
            .map(stem)
            .collect();

        let pages = self.pages().filter(|(path, _)| is_searched(path));
        let all_sections: Vec<ManualSection> =
            pages.flat_map(|(path, text)| sections(path, text)).collect();
        let stems_of = |section: &ManualSection| -> BTreeSet<String> {
            let texts = section.paragraphs.iter().chain([&section.heading, &section.title]);
            texts.flat_map(|text| words(text)).map(stem).collect()
        };
        let section_stems: Vec<BTreeSet<String>> = all_sections.iter().map(stems_of).collect();

        let weigh = |stem: String| {
            let frequency = section_stems.iter().filter(|section| section.contains(&stem)).count();
            SearchTerm { stem, weight: (all_sections.len() / frequency.max(1)).max(1).ilog2() + 1 }
        };
        let terms: Vec<SearchTerm> = stems.into_iter().map(weigh).collect();

        let mut ranked: Vec<_> = all_sections
            .into_iter()
            .filter_map(|section| section.rank(&terms).map(|(rank, line)| (rank, line, section)))
            .collect();
        ranked.sort_by_key(|(rank, ..)| Reverse(*rank));

        let best = ranked.into_iter().take(HITS_MAX);
        best.map(|(_, line, ManualSection { path, title, heading, .. })| SearchHit {
            path,
            title,
            heading,
            line: line.trim(),
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::from_checkout;

    /// Questions of users and operators, each with the page that answers it.
    const QUESTIONS: [(&str, &str); 23] = [
        ("which ports", "guides/install.md"),
        ("how do I remove a dead coordinator", "guides/cluster.md"),
        ("why 503", "reference/troubleshooting.md"),
        ("virtualenv", "guides/sweeps.md"),
        ("pipeline", "guides/pipeline.md"),
        ("docker", "guides/resources.md"),
        ("jupyter", "guides/resources.md"),
        ("why does my task wait", "reference/troubleshooting.md"),
        ("run failed tasks again", "guides/dependencies-and-retries.md"),
        ("sbatch", "guides/coming-from-slurm.md"),
        ("use a cluster from another machine", "guides/lab.md"),
        ("backup and restore", "guides/cluster.md"),
        ("upgrading the coordinators", "guides/cluster.md"),
        ("uninstall", "guides/install.md"),
        ("prometheus alerts", "reference/troubleshooting.md"),
        ("certificate authority not trusted", "guides/azure.md"),
        ("what can tasks of others read", "guides/security.md"),
        ("sizes", "reference/sizes.md"),
        ("list jobs with curl", "guides/azure.md"),
        ("should I use Slurm or Nomad", "reference/limits.md"),
        ("delete old jobs", "guides/workstation.md"),
        ("how fast are short tasks", "reference/limits.md"),
        ("how long does output stay", "guides/workstation.md"),
    ];

    #[test]
    fn questions_lead_to_the_page_with_the_answer() {
        let manual = from_checkout().unwrap();
        let mut missed = Vec::new();
        for (question, page) in QUESTIONS {
            let found: Vec<&str> =
                manual.search(question).iter().take(5).map(|found| found.path).collect();
            if !found.contains(&format!("docs/{page}").as_str()) {
                missed.push(format!("{question}: {found:?}, not {page}"));
            }
        }
        assert!(missed.is_empty(), "{missed:#?}");
        assert!(manual.search("").is_empty());
        assert!(manual.search("xyzzy").is_empty());
        assert!(
            manual.search("openraft").is_empty(),
            "only the notes for developers have this word"
        );
    }

    #[test]
    fn only_wrapped_prose_is_joined() {
        let expected = [
            "## A",
            "b\nc",
            "",
            "d",
            "- e\n  f",
            "  - g",
            "10. h\n    i",
            "| j |",
            "| k |",
            "```",
            "l",
            "m",
            "```",
            "n",
        ];
        assert_eq!(super::paragraphs(&expected.join("\n")), expected);
    }

    #[test]
    fn the_changelog_is_not_searched() {
        let manual = from_checkout().unwrap();
        let hits = manual.search("upgrade steps");
        assert!(!hits.is_empty());
        assert!(hits.iter().all(|hit| hit.path != "docs/changelog.md"));
    }
}
