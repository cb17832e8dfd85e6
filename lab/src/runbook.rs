//! The commands of the pages under docs/tasks, for tests that run them as they are written.

use anyhow::{Context as _, Result, bail, ensure};
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

const TASKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/tasks");

/// The `sh` block number `index`, counted from 0, between `heading` and the next heading. Headings
/// of all levels count. A block that is indented, as in a list, does not.
///
/// # Errors
/// Unless the pages have exactly one such heading, and the heading has that block.
pub fn block(heading: &str, index: usize) -> Result<String> {
    let pages = pages_in(Path::new(TASKS)).context("reading docs/tasks")?;
    block_in(&pages, heading, index)
}

/// The text of each Markdown file in `folder` and its subfolders.
fn pages_in(folder: &Path) -> Result<Vec<String>> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            pages.extend(pages_in(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(fs::read_to_string(&path)?);
        }
    }
    Ok(pages)
}

fn block_in(pages: &[String], heading: &str, index: usize) -> Result<String> {
    let all = pages.iter().flat_map(|page| sections(page));
    let found: Vec<Section> = all.filter(|section| section.heading == heading).collect();
    let [section] = found.as_slice() else {
        bail!("docs/tasks has {} headings {heading:?}, but must have exactly one", found.len());
    };
    let block = section.blocks.get(index).cloned();
    block.with_context(|| format!("the heading {heading:?} has no sh block {index}"))
}

/// A heading, and the `sh` blocks directly under it.
struct Section {
    heading: String,
    blocks: Vec<String>,
}

fn sections(page: &str) -> Vec<Section> {
    let mut sections: Vec<Section> = Vec::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some(language) = line.strip_prefix("```") {
            // Any block is consumed, because a comment in it looks like a heading.
            let mut block = String::new();
            for code in lines.by_ref().take_while(|code| *code != "```") {
                block.push_str(code);
                block.push('\n');
            }
            if let Some(section) = sections.last_mut().filter(|_| language == "sh") {
                section.blocks.push(block);
            }
        } else if line.starts_with('#') {
            let heading = line.trim_start_matches('#').trim().to_owned();
            sections.push(Section { heading, blocks: Vec::new() });
        }
    }
    sections
}

/// Runs [`block`] in a shell, after the shell commands in `setup`, and answers one question with
/// "yes". Returns standard output and standard error together.
///
/// # Errors
/// If a command fails. The error includes the output.
pub fn run(setup: &str, heading: &str, index: usize) -> Result<String> {
    let script = format!("exec 2>&1\n{setup}\n{}", block(heading, index)?);
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", &script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = shell.spawn().context("starting bash")?;
    // A block that asks nothing may have ended already.
    let _ = child.stdin.take().context("no standard input")?.write_all(b"yes\n");
    let output = child.wait_with_output()?;
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "block {index} of {heading:?} failed:\n{printed}");
    Ok(printed)
}

#[cfg(test)]
mod tests {
    use super::block_in;

    #[test]
    fn block_is_found_only_directly_under_a_unique_heading() {
        let pages = [
            "# A\n```yaml\n# B\n```\n```sh\na\n```\n### B\n```sh\nb\n```\n```sh\nc\nd\n```\n## C\n",
            "# C\n```sh\ne\n```\n",
        ]
        .map(String::from);
        for (heading, index, expected) in [
            ("A", 0, Some("a\n")),
            ("A", 1, None),
            ("B", 1, Some("c\nd\n")),
            ("C", 0, None),
            ("D", 0, None),
        ] {
            let found = block_in(&pages, heading, index).ok();
            assert_eq!(found.as_deref(), expected, "{heading} {index}");
        }
    }
}
