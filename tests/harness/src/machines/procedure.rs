//! Reads the shell blocks of a documentation page, so that tests run them exactly as they are printed there.

/// The shell blocks below the first heading that contains `heading`, up to the next heading.
///
/// # Panics
/// When the page has no such heading, or no shell block below it. Then the test or the page must be
/// corrected.
pub fn shell_blocks(page: &str, heading: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut block: Option<String> = None;
    let mut lines = page.lines().skip_while(|line| !line.starts_with('#') || !line.contains(heading)).skip(1);
    let mut is_shell = false;
    for line in lines.by_ref() {
        match (&mut block, line.strip_prefix("```")) {
            (None, Some(kind)) => (is_shell, block) = (kind == "sh", Some(String::new())),
            (None, None) if line.starts_with('#') => break,
            (None, None) => {}
            (Some(text), Some(_)) => {
                if is_shell {
                    blocks.push(std::mem::take(text));
                }
                block = None;
            }
            (Some(text), None) => {
                text.push_str(line);
                text.push('\n');
            }
        }
    }
    assert!(!blocks.is_empty(), "no shell block under a heading with {heading:?}");
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shell_blocks_below_the_heading_are_found() {
        let page = "# A\n```sh\nno\n```\n## Now\ntext\n```sh\n# one\ntwo\n```\n```text\nno\n```\n```sh\nthree\n```\n## B\n```sh\nno\n```\n";
        assert_eq!(shell_blocks(page, "Now"), ["# one\ntwo\n", "three\n"]);
    }
}
