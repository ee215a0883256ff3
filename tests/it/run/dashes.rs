//! Long flags that are written with one dash.

use crate::program::{COUNTS, folder};

#[test]
fn a_long_flag_with_one_dash_is_refused() {
    let folder = folder();
    let local = [
        ("run wordcount in.txt -output x", "output"),
        ("run wordcount -output=x in.txt", "output"),
        ("run wordcount in.txt -o x -overwrite", "overwrite"),
        ("run wordcount in.txt -reducers 2", "reducers"),
    ];
    let of_clusters = [("submit wordcount in -output x", "output"), ("job show 7 -context prod", "context")];
    for (arguments, flag) in local.into_iter().chain(of_clusters.into_iter().filter(|_| cfg!(feature = "cluster"))) {
        let ended = folder.run(arguments);
        assert!(ended.code == Some(2) && ended.err.contains(&format!("did you mean --{flag}")), "{ended:?}");
    }
    assert_eq!(folder.names("."), ["in.txt"]);
}

#[test]
fn attached_values_and_words_after_two_dashes_are_not_flags() {
    let folder = folder();
    folder.out("run wordcount in.txt -oout");
    assert_eq!(folder.out("cat out"), COUNTS);
    folder.file("flags.txt", "-output\n");
    assert_eq!(folder.out("run grep -- -output flags.txt"), "-output\t1\n");
}
