//! Rewrites Hadoop's flags for the app `streaming` into the form that clap parses. In Hadoop, flags with long names
//! have one dash, and some take several values.

use std::ffi::{OsStr, OsString};

/// Name of the app that takes these flags.
pub const STREAMING: &str = "streaming";

/// Hadoop's flags that take several values.
const SEVERAL_VALUES: [&str; 4] = ["input", "file", "cacheFile", "cacheArchive"];

/// Hadoop's other flags with long names.
const OTHERS: [&str; 29] = [
    "additionalconfspec",
    "archives",
    "background",
    "cmdenv",
    "combiner",
    "conf",
    "debug",
    "dfs",
    "files",
    "fs",
    "help",
    "info",
    "inputformat",
    "inputreader",
    "io",
    "jobconf",
    "jt",
    "lazyOutput",
    "libjars",
    "mapdebug",
    "mapper",
    "numReduceTasks",
    "output",
    "outputformat",
    "partitioner",
    "reducedebug",
    "reducer",
    "tokenCacheFile",
    "verbose",
];

/// Rewrites the flags of a whole command line if its command is `run`, `submit` or `check` with the app `streaming`.
pub fn command_line(mut arguments: Vec<OsString>) -> Vec<OsString> {
    let runs = |argument: &OsString| argument == "run" || argument == "submit" || argument == "check";
    let Some(run) = arguments.iter().position(runs) else { return arguments };
    let Some(app) = arguments[run..].iter().position(|argument| argument == STREAMING) else { return arguments };
    let words = arguments.split_off(run + app + 1);
    arguments.extend(flags(words));
    arguments
}

/// Rewrites the flags of `streaming`. Each flag gets two dashes, and a flag with several values is repeated for each
/// value: `-input a b` becomes `--input a --input b`. Hadoop requires `-input`, so a command line without it is not
/// Hadoop's. No flag is repeated then, and the words after a flag's first value are positional inputs.
pub fn flags(words: Vec<OsString>) -> Vec<OsString> {
    let names_inputs = words.iter().any(|word| name(word) == Some("input"));
    let mut rewritten = Vec::with_capacity(words.len());
    let mut words = words.into_iter();

    // The last flag, if it takes several values, and whether a value has followed it.
    let mut repeated_flag: Option<(OsString, bool)> = None;
    while let Some(word) = words.next() {
        if word == "--" {
            rewritten.push(word);
            rewritten.extend(words);
            break;
        }

        let is_flag = word.len() > 1 && word.as_encoded_bytes().starts_with(b"-");
        if is_flag {
            let name = name(&word).map(ToString::to_string);
            let flag = match &name {
                Some(name) => with_two_dashes(&word, name),
                None => word,
            };
            let takes_several = name.is_some_and(|name| SEVERAL_VALUES.contains(&name.as_str()));
            let repeats = names_inputs && takes_several;
            // A flag with `=` has only that value.
            let has_value = flag.as_encoded_bytes().contains(&b'=');
            repeated_flag = if repeats && !has_value { Some((flag.clone(), false)) } else { None };
            rewritten.push(flag);
            continue;
        }

        if let Some((flag, has_value)) = &mut repeated_flag {
            if *has_value {
                rewritten.push(flag.clone());
            }
            *has_value = true;
        }
        rewritten.push(word);
    }
    rewritten
}

/// The flag's name, if `word` is one of Hadoop's flags. The word may have one or two dashes, and a value after `=`.
fn name(word: &OsStr) -> Option<&str> {
    let after_dash = word.to_str()?.strip_prefix('-')?;
    let after_dashes = after_dash.strip_prefix('-').unwrap_or(after_dash);
    let name = after_dashes.split('=').next()?;
    let is_known = SEVERAL_VALUES.contains(&name) || OTHERS.contains(&name);
    is_known.then_some(name)
}

fn with_two_dashes(flag: &OsStr, name: &str) -> OsString {
    if name == "info" {
        return "--help".into();
    }
    if flag.as_encoded_bytes().starts_with(b"--") {
        return flag.into();
    }

    let mut long_flag = OsString::from("-");
    long_flag.push(flag);
    long_flag
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(line: &str) -> String {
        let arguments = line.split(' ').map(OsString::from).collect();
        command_line(arguments).iter().map(|a| a.to_string_lossy().into_owned()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn hadoop_flags_get_a_second_dash() {
        assert_eq!(
            changed("g run streaming -D a=b -input x -output=y --mapper cat -o z -q -file f"),
            "g run streaming -D a=b --input x --output=y --mapper cat -o z -q --file f"
        );
        assert_eq!(changed("g submit streaming -input x -jobconf a=b"), "g submit streaming --input x --jobconf a=b");
        assert_eq!(changed("g run streaming -info"), "g run streaming --help");
        assert_eq!(changed("g run wordcount -input x"), "g run wordcount -input x");
        assert_eq!(changed("g run streaming -- -input"), "g run streaming -- -input");
        assert_eq!(changed("g cat streaming"), "g cat streaming");
    }

    #[test]
    fn flags_are_repeated_for_each_of_their_values() {
        assert_eq!(
            changed("g run streaming -input a b - -file c d e -mapper cat -cacheFile f#g h#i -Dx=y -output o"),
            "g run streaming --input a --input b --input - --file c --file d --file e --mapper cat \
             --cacheFile f#g --cacheFile h#i -Dx=y --output o"
        );
        // An unknown flag also ends the previous flag's list of values. Its own value is left alone.
        assert_eq!(
            changed("g run streaming -input a -file=c d -file e --threads 2 f"),
            "g run streaming --input a --file=c d --file e --threads 2 f"
        );
        let inputs_at_the_end = "g run streaming --mapper map.py --file map.py books logs";
        assert_eq!(changed(inputs_at_the_end), inputs_at_the_end);
    }

    proptest::proptest! {
        #[test]
        fn normalised_flags_do_not_change_again(line in "( ?(-input|--file|-file=x|-D|-info|-q|--|-|a|-Dx=y)){0,9}") {
            let once = flags(line.split_whitespace().map(OsString::from).collect());
            proptest::prop_assert_eq!(flags(once.clone()), once);
        }
    }
}
