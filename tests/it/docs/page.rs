//! Reads the examples of a page from its fenced blocks.
//!
//! An `sh` block has commands, which must succeed. A `console` block has commands after `$ `, each
//! followed by its output. A command continues after a line that ends in `\` or `|`.
//! `python/tests/test_manual.py` runs the `pycon` blocks. Any other block needs one of the first three
//! marks below. A mark is an HTML comment on the line before the block:
//!
//! | mark | effect |
//! |---|---|
//! | `not run: REASON` | the block is skipped; refused for Rust |
//! | `compiled in: PATH` | this source file must contain each paragraph of the block |
//! | `file: NAME` | the block is saved as this file |
//! | `needs: TOOL…` | the page belongs to an ignored test, which needs these programs |
//! | `fails with: CODE` | the commands must end with this exit code |

/// What a reader of the page does next.
pub(super) enum Step {
    Needs(String),
    File { name: String, text: String },
    Compile { source: String, text: String },
    Run(Example),
}

/// A command, and what the page says about its result.
pub(super) struct Example {
    pub(super) command: String,
    pub(super) code: i32,
    /// The lines below the command; `None` in a block that shows no output.
    pub(super) output: Option<Vec<String>>,
}

/// The steps of a page, each with the number of its line.
pub(super) fn steps(page: &str) -> Result<Vec<(usize, Step)>, String> {
    let (mut steps, mut lines, mut before) = (Vec::new(), (1_usize..).zip(page.lines()), "");
    while let Some((number, line)) = lines.next() {
        let previous = std::mem::replace(&mut before, line.trim());
        let Some((indent, language)) = line.split_once("```").filter(|(indent, _)| indent.trim().is_empty()) else {
            continue;
        };
        let mut body = Vec::new();
        loop {
            match lines.next().ok_or_else(|| format!("{number}: this block does not end"))? {
                (_, line) if line.trim() == "```" => break,
                (number, line) => body.push((number, line.strip_prefix(indent).unwrap_or(line))),
            }
        }
        let mark = previous.strip_prefix("<!-- ").and_then(|rest| rest.strip_suffix(" -->"));
        let text: String = body.iter().flat_map(|(_, line)| [*line, "\n"]).collect();
        let mut code = 0;
        match mark.map(|mark| mark.split_once(": ").unwrap_or_default()) {
            None if language == "pycon" => continue,
            None => {}
            Some(("not run", _)) if language == "rust" => return Err(format!("{number}: this block is not compiled")),
            Some(("not run", _)) => continue,
            Some(("compiled in", source)) => {
                steps.push((number, Step::Compile { source: source.into(), text }));
                continue;
            }
            Some(("file", name)) => {
                steps.push((number, Step::File { name: name.into(), text }));
                continue;
            }
            Some(("needs", tools)) => steps.extend(tools.split(' ').map(|tool| (number, Step::Needs(tool.into())))),
            Some(("fails with", text)) => code = text.parse().map_err(|_| format!("{number}: invalid exit code"))?,
            Some(_) => return Err(format!("{number}: unknown mark {previous}")),
        }
        if !matches!(language, "sh" | "console") {
            return Err(format!("{number}: this block is not run; make it sh or console, or mark it: see {}", file!()));
        }
        let examples = examples(&body, language == "console", code)?;
        steps.extend(examples.into_iter().map(|(number, example)| (number, Step::Run(example))));
    }
    Ok(steps)
}

fn examples(body: &[(usize, &str)], has_output: bool, code: i32) -> Result<Vec<(usize, Example)>, String> {
    let mut found: Vec<(usize, Example)> = Vec::new();
    for &(number, line) in body {
        let command = if has_output { line.strip_prefix("$ ") } else { Some(line) };
        match (found.last_mut(), command) {
            (Some((_, last)), _) if last.command.ends_with(['\\', '|']) => last.command.extend(["\n", line]),
            (_, Some(command)) => {
                found.push((number, Example { command: command.into(), code, output: has_output.then(Vec::new) }));
            }
            (Some((_, last)), None) => last.output.get_or_insert_default().push(line.into()),
            (None, None) => return Err(format!("{number}: output without a command")),
        }
    }
    Ok(found)
}
