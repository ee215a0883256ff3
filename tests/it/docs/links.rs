//! Checks that links of the manual lead to files and headings that exist, and that every page can be found.

use std::fs;

use regex::Regex;

use super::{pages, read, root};

/// Whether a page has a heading with this anchor, as GitHub derives it.
fn has_heading(page: &str, anchor: &str) -> bool {
    let mut headings = page.lines().filter_map(|line| line.strip_prefix('#')).map(|rest| rest.trim_matches(['#', ' ']));
    headings.any(|heading| {
        let kept = heading.to_lowercase().replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "");
        kept.replace(' ', "-") == anchor
    })
}

#[test]
fn links_lead_to_files_and_headings() {
    let link = Regex::new(r#"(?:\]\(|src="|srcset=")([^)":]+)[)"]"#).unwrap();
    let mut broken = Vec::new();
    for page in pages().into_iter().chain(["SECURITY.md".into()]) {
        let here = root().join(&page);
        for found in link.captures_iter(&read(&page)) {
            let (path, anchor) = found[1].split_once('#').unwrap_or((&found[1], ""));
            let target = if path.is_empty() { here.clone() } else { here.parent().unwrap().join(path) };
            let exists = match anchor {
                // The site checks the anchors that it makes from docstrings.
                _ if anchor.is_empty() || anchor.starts_with("gristmill.") => target.exists(),
                _ => fs::read_to_string(&target).is_ok_and(|text| has_heading(&text, anchor)),
            };
            if !exists {
                broken.push(format!("{page}: {}", &found[1]));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn every_page_is_in_the_contents() {
    let contents = read("docs/README.md");
    for page in pages().iter().filter(|page| !["README.md", "docs/README.md"].contains(&page.as_str())) {
        let link = page.strip_prefix("docs/").map_or_else(|| format!("../{page}"), Into::into);
        assert!(contents.contains(&format!("]({link})")), "docs/README.md lacks {link}");
    }
}
