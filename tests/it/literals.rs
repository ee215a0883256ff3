//! Users can build a struct with a literal if all of its fields are public, so adding a field breaks their programs.
//! This file has such a literal for each released struct. It is never changed: new public structs are
//! `#[non_exhaustive]`.

use gristmill::engine;
use regex::Regex;

use crate::tidy::sources;

/// Takes each struct apart, and builds it again from all of its fields.
macro_rules! literals {
    ($($($part:ident)::+ { $($field:ident),* })*) => {$(
        const _: () = {
            let _rebuilt = |$($part)::+ { $($field),* }| $($part)::+ { $($field),* };
        };
    )*};
}

literals! {
    engine::apps::Distinct { count }
    engine::apps::Grep { pattern, lines, with_filename, invert_match, ignore_case, fixed_string }
    engine::apps::Index { ids, words }
    engine::apps::ReverseLinks { edges }
    engine::apps::Sort { field, separator, key, numeric, human, decimal_mark, version_sort, ignore_case, reverse,
        unique, header }
    engine::apps::TermVector { terms, min_count, words }
    engine::apps::TopWords { k, records, words }
    engine::apps::WordCount { words }
    engine::apps::Words { ignore_case, unicode }
    engine::codec::Foreign { format, unpacker }
    engine::dataset::Settings { options, threads, overwrite, observer }
    engine::error::CodeFailed { task, attempts, place, what, words, again }
    engine::steps::Pass { step, round, work, source, reads, writes, graph }
    engine::steps::Call { pass, label, input, folder }
    engine::steps::Outcome { input_bytes, records, bytes, counters }
    engine::steps::StepReport { name, rounds, records, bytes, broadcast }
    engine::input::Input { path, len, compression, source }
    engine::input::Listing { inputs, hidden, repeated, outputs }
    engine::job::Context { exec, observer, stop }
    engine::job::Options { reducers, format, encoding, named, compress, memory, page_cache, write_behind, chunk,
        skip_bad_records, sync, compress_segments, scratch, isa }
    engine::job::Plan { inputs, input_bytes, streams, units, parts, format, shuffle, memory, threads, isa }
    engine::job::Report { inputs, input_bytes, emitted, output_records, output_bytes, parts, counters, bad_records,
        spilled_runs, spilled_bytes, heaviest, steps }
    engine::job::Steps { graph, job, flags }
    engine::output::PartSummary { records, bytes, crc32c }
    engine::output::commit::Manifest { version, app, hash_version, records, bytes, parts, counters, bad_records, job,
        segments }
    engine::output::commit::PartEntry { name, summary }
    engine::output::side_files::SideFile { name, file, bytes, digest, part }
    engine::row::Rows { columns, writes }
    engine::row::Scan { filter, only_counts, batch_rows, keeps_empty }
    engine::runner::Attempt { job, stage, task, number, id, split, format, maps, reduces, skip_bad_records, observer }
    engine::runner::BadRecord { at, reason, record }
    engine::output::table::File { name, len, version, has_exact_time }
    engine::runner::Division { tasks, least, most, combines, lines }
    engine::runner::Failed { what, words }
    engine::runner::Fields { separator, keys }
    engine::runner::KeySpec { first_field, first_byte, last_field, last_byte, numeric, reverse }
    engine::runner::packed::Meaning { key, values }
    engine::runner::SplitOf { name, start, len }
    engine::runner::Text { fed, records, mapped, between, reduced, written, partition, comparator }
    engine::runner::Written { separator, bare, key_only }
    engine::scratch::Error { action, path, source }
    engine::spill::segment::Summary { records, keys, raw_bytes, bytes }
    engine::stats::heavy::HeavyKey { key, values, part }
    engine::steps::Graph { inputs, steps }
    engine::steps::local::LocalJob { app, steps, inputs, options, keep }
    engine::steps::NamedInput { name, format }
    engine::steps::Repeat { most, until }
    engine::steps::flags::Request { inputs, keep }
    engine::steps::Source { name, maps, is_lookup }
    engine::steps::Step { name, sources, reduces, repeat, join }
    engine::task::BadRecords { records, file, bytes, digest }
    engine::task::MapOutput { segments, digest, file_digest, counters, emitted, input_bytes, bad, spilled_runs,
        spilled_bytes, side_files }
    engine::task::MapTask { which, inputs, ranges, parts, splitters, file }
    engine::task::Object { name, len, stream }
    engine::task::PartOutput { name, summary, bytes, digest, spilled_runs, spilled_bytes, input_bytes, heaviest,
        counters, side_files }
    engine::task::Range { object, start, end }
    engine::task::ReduceTask { which, inputs, part, segments, file }
    engine::task::Segment { name, bytes, digest }
    engine::task::SegmentEntry { offset, len, records, digest }
    engine::task::TaskInfo { job, number, attempt, maps, reduces, keep }
    gristmill_sim::Violation { invariant, what }
}

#[test]
fn each_struct_with_only_public_fields_has_a_literal_or_is_non_exhaustive() {
    let public = Regex::new(r"(?m)((?:^#\[.*\n)*)^pub struct (\w+)[^;{(]*\{\n((?:.*\n)*?)\}").unwrap();
    let field = Regex::new(r"(?m)^    (pub\S* )?(\w+):").unwrap();
    let words = |text: &str| Vec::from_iter(text.split_whitespace()).join(" ");
    let (literals, mut count) = (words(include_str!("literals.rs")), 0);
    // These are hidden from the documentation.
    let hidden = ["sealed.rs", "totals/mod.rs", "stats/functions.rs", "file_system/rename.rs"];
    let is_documented = |(path, _): &(std::path::PathBuf, _)| !hidden.iter().any(|file| path.ends_with(file));
    for (path, text) in
        ["engine/src", "src/client", "sim/src/harness"].into_iter().flat_map(sources).filter(is_documented)
    {
        for found in public.captures_iter(&text).filter(|found| !found[1].contains("non_exhaustive")) {
            let fields = Vec::from_iter(field.captures_iter(&found[3]));
            if fields.iter().all(|field| field[0].starts_with("    pub ")) {
                let names = Vec::from_iter(fields.iter().map(|field| &field[2])).join(", ");
                let has_literal = literals.contains(&format!("::{} {{ {names} }}", &found[2]));
                assert!(has_literal, "{}: make {} #[non_exhaustive]", path.display(), &found[2]);
                count += 1;
            }
        }
    }
    assert!(count > 50, "found only {count} structs");
}
