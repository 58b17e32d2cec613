//! Checks that readers find their way: links lead somewhere, the index has each page, and each
//! reason of an error can be looked up.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Returns the files below a folder that have this extension, without the output of builds.
fn files(folder: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        } else if path.is_dir() && !["target", "node_modules"].iter().any(|it| path.ends_with(it)) {
            found.extend(files(path, extension));
        }
    }
    found
}

/// Returns a page without its blocks of code.
fn prose(page: &Path) -> String {
    fs::read_to_string(page).unwrap().split("```").step_by(2).collect()
}

fn local_links(text: &str) -> impl Iterator<Item = &str> {
    let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    links.filter(|link| !link.contains("://"))
}

fn has_heading(page: &Path, anchor: &str) -> bool {
    prose(page).lines().filter(|line| line.starts_with('#')).any(|line| {
        let words = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.chars().filter(|&it| it.is_alphanumeric() || "-_".contains(it)).eq(anchor.chars())
    })
}

#[test]
fn links_from_the_readme_reach_each_page_and_none_is_broken() {
    let mut unread = vec![fs::canonicalize("README.md").unwrap()];
    let mut reached = BTreeSet::new();
    let mut broken = Vec::new();
    while let Some(page) = unread.pop() {
        if page.extension().is_none_or(|it| it != "md") || !reached.insert(page.clone()) {
            continue;
        }
        for link in local_links(&prose(&page)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            match target.canonicalize() {
                Ok(target) if anchor.is_empty() || has_heading(&target, anchor) => {
                    unread.push(target);
                }
                _ => broken.push(format!("{}: {link}", page.display())),
            }
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere: {broken:#?}");
    for page in files("docs", "md") {
        assert!(reached.contains(&page.canonicalize().unwrap()), "no link leads to {page:?}");
    }
}

#[test]
fn index_lists_each_page() {
    let index = prose(Path::new("docs/README.md"));
    let mut pages = files("docs", "md");
    pages.retain(|page| !page.starts_with("docs/design") && !page.ends_with("README.md"));
    assert!(pages.len() >= 40, "the pages were found");
    pages.retain(|page| !local_links(&index).any(|link| page.ends_with(link)));
    assert!(pages.is_empty(), "docs/README.md lacks {pages:?}");
}

/// Sees only the reasons that are literals in the call, or in the table of causes.
#[test]
fn page_on_trouble_lists_each_reason() {
    let mut reasons = BTreeSet::new();
    for file in [files("src", "rs"), files("bindings", "rs")].concat() {
        let source = fs::read_to_string(file).unwrap();
        let calls = source.split(r#"with_detail("reason", ""#).skip(1);
        reasons.extend(calls.map(|rest| format!("`{}`", rest.split('"').next().unwrap())));
    }
    let causes = fs::read_to_string("src/core/types/error_cause.rs").unwrap();
    let rows = causes.lines().filter(|line| line.starts_with("    (Cause::"));
    reasons.extend(rows.map(|row| format!("`{}`", row.split('"').nth(1).unwrap())));
    assert!(reasons.contains("`full`"), "the table of causes was found");
    assert!(reasons.len() >= 20, "the reasons were found");
    let page = prose(Path::new("docs/trouble.md"));
    let listed: String = page.lines().filter_map(|line| line.split('|').nth(1)).collect();
    reasons.retain(|reason| !listed.contains(reason));
    assert!(reasons.is_empty(), "docs/trouble.md lacks {reasons:?}");
}
