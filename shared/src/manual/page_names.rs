//! Finds a page by its name.

use super::Manual;

/// The name that users type for the page at `path`.
pub fn page_name(path: &str) -> &str {
    path.strip_prefix("docs/").unwrap_or(path).trim_end_matches(".md")
}

impl Manual {
    /// Returns the path and text of the page with this path or name. Folders may be left out.
    pub fn find_page(&self, query: &str) -> Option<(&str, &'static str)> {
        let name = page_name(query);
        let suffix = format!("/{name}");
        let has_name = |path: &str| page_name(path) == name || page_name(path).ends_with(&suffix);

        let at_path = self.pages().find(|(path, _)| *path == query);
        at_path.or_else(|| self.pages().find(|(path, _)| has_name(path)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::from_checkout;
    use super::*;

    #[test]
    fn a_page_is_found_by_its_name_or_its_path() {
        let manual = from_checkout().unwrap();
        let found = |query| manual.find_page(query).map(|(path, _)| page_name(path));

        assert_eq!(found("docs/guides/security.md"), Some("guides/security"));
        assert_eq!(found("limits"), Some("reference/limits"));
        assert_eq!(found("tests/cluster/README.md"), None);
    }
}
