//! Turns the errors that clap reports about flags into messages of one line.

/// Joins the lines of a rendered error: the problem and the tips, without the usage.
pub fn flags_problem(rendered: &str) -> String {
    let mut problem = String::new();
    for line in rendered.lines().map(str::trim).filter(|line| !line.is_empty()) {
        if line.starts_with("Usage: ") || line.starts_with("For more information") {
            break;
        }

        // Drop clap's tip on passing a value that starts with `-`, unless the command takes a PATTERN. For other
        // commands the unknown flag is a typo, and the tip would mislead.
        if line.starts_with("tip: to pass '-") && !rendered.contains("<PATTERN>") {
            continue;
        }

        if problem.ends_with(':') {
            problem += " ";
        } else if !problem.is_empty() {
            problem += "; ";
        }
        problem += line.strip_prefix("error: ").unwrap_or(line);
    }
    problem
}
