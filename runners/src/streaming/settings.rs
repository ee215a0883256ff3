//! Converts flags and `-D` settings into the engine's settings: how a job splits its input, and how it partitions,
//! sorts and writes lines. `names` maps the old names of settings to their new names.

use std::collections::BTreeMap;
use std::time::Duration;

use gristmill_engine::app::{Delimiter, Format};
use gristmill_engine::codec::Compression;
use gristmill_engine::runner::{
    Comparator, Division, Fields, KeySpec, MapperInput, PairFields, PairSeparator, Partition, Text, Written,
};

use super::{key_options, names, reader};

const PARTITIONER_OPTIONS: &str = "mapreduce.partition.keypartitioner.options";
const COMPARATOR_OPTIONS: &str = "mapreduce.partition.keycomparator.options";
/// The settings whose values are key options, such as `-k1,2n`. As in Hadoop, unknown words in them are ignored.
const KEY_OPTIONS: [&str; 2] = [PARTITIONER_OPTIONS, COMPARATOR_OPTIONS];
const DEFAULT_TIMEOUT_MS: u64 = 600_000;

/// Settings by name. The last value wins, even if a setting is given under both its old and its new name.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    /// The values, keyed by each setting's new name.
    values: BTreeMap<String, String>,
    /// Notes about settings whose old and new names were given different values.
    replaced: Vec<String>,
}

impl Settings {
    pub(super) fn new(defines: &[String]) -> Result<Self, String> {
        let mut settings = Self::default();
        // The name under which each setting was last given.
        let mut last_names: BTreeMap<&str, &str> = BTreeMap::new();
        for define in defines {
            let (name, value) = match define.split_once('=') {
                Some((name, value)) if !name.trim().is_empty() => (name.trim(), value),
                _ => return Err(format!("-D {define} is not NAME=VALUE")),
            };
            let newest_name = names::newest(name);
            let old_name = last_names.insert(newest_name, name);
            let old_value = settings.values.insert(newest_name.into(), value.into());

            let (Some(old_name), Some(old_value)) = (old_name, old_value) else { continue };
            if old_name != name && old_value != value {
                let note =
                    format!("{old_name}={old_value} and {name}={value} are the same setting; the last one is used");
                settings.replaced.push(note);
            }
        }
        Ok(settings)
    }

    /// All settings, each under its old and new names.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values.iter().flat_map(|(name, value)| {
            let aliases = match names::aliases(name) {
                Some(aliases) => aliases.to_vec(),
                None => vec![name.as_str()],
            };
            aliases.into_iter().map(move |name| (name, value.as_str()))
        })
    }

    /// Notes for the user about unknown settings, ignored key options, and conflicting values of old and new names.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = self.replaced.clone();
        for name in KEY_OPTIONS {
            if let Some(Ok((_, ignored))) = self.get(name).map(key_options::parse)
                && !ignored.is_empty()
            {
                notes.push(format!("{name}: '{}' is ignored, as in Hadoop; use -k, -n, -r or -nr", ignored.join(" ")));
            }
        }

        let is_unknown = |name: &&String| names::aliases(name).is_none() && !names::has_no_effect(name);
        let unknown: Vec<&str> = self.values.keys().filter(is_unknown).map(String::as_str).collect();
        if !unknown.is_empty() {
            notes.push(format!("unknown settings, which only the scripts can read: {}", unknown.join(", ")));
        }
        notes
    }

    /// The value of a setting, by its new name.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        debug_assert!(names::aliases(name).is_some_and(|names| names[0] == name), "{name} is not listed");
        self.values.get(name).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, String> {
        let parse = |text: &str| text.trim().parse().map_err(|_| format!("{name} is not a number: '{text}'"));
        self.get(name).map(parse).transpose()
    }

    pub(super) fn boolean(&self, name: &str) -> Result<Option<bool>, String> {
        match self.get(name).map(str::trim) {
            None => Ok(None),
            // Ignore case, because Python formats booleans as `True` and `False`.
            Some(text) if text.eq_ignore_ascii_case("true") => Ok(Some(true)),
            Some(text) if text.eq_ignore_ascii_case("false") => Ok(Some(false)),
            Some(other) => Err(format!("{name} must be true or false, not '{other}'")),
        }
    }

    fn separator(&self, name: &str) -> Vec<u8> {
        // As in Hadoop, an empty value means the default.
        self.get(name).filter(|text| !text.is_empty()).unwrap_or("\t").into()
    }

    fn fields(&self, separator_setting: &str, keys_setting: &str) -> Result<Fields, String> {
        // As in Hadoop, 0 means 1.
        let keys = self.number(keys_setting)?.unwrap_or(1).max(1);
        let keys = u32::try_from(keys).map_err(|_| format!("{keys} is too large a number of key fields"))?;
        Ok(Fields { separator: self.separator(separator_setting), keys })
    }

    /// Maximum idle time of a task. The setting 0 means no limit.
    pub(super) fn idle_timeout(&self) -> Result<Option<Duration>, String> {
        let ms = self.number("mapreduce.task.timeout")?.unwrap_or(DEFAULT_TIMEOUT_MS);
        if ms == 0 {
            return Ok(None);
        }
        Ok(Some(Duration::from_millis(ms)))
    }

    /// Codec of the output's parts; `None` if they are not compressed.
    pub(super) fn compression(&self) -> Result<Option<Compression>, String> {
        let compresses = self.boolean("mapreduce.output.fileoutputformat.compress")?.unwrap_or(false);
        if !compresses {
            return Ok(None);
        }

        let name = self.get("mapreduce.output.fileoutputformat.compress.codec");
        let name = name.filter(|name| !name.trim().is_empty()).unwrap_or("DefaultCodec");
        match class(name) {
            "DefaultCodec" | "DeflateCodec" => Ok(Some(Compression::Deflate)),
            "GzipCodec" => Ok(Some(Compression::Gzip)),
            "BZip2Codec" => Ok(Some(Compression::Bzip2)),
            "ZStandardCodec" => Ok(Some(Compression::Zstd)),
            _ => Err(format!(
                "output cannot be compressed with {name}; use GzipCodec, BZip2Codec, ZStandardCodec or DefaultCodec"
            )),
        }
    }

    fn input_format<'s>(&'s self, classes: &Classes<'s>) -> &'s str {
        classes.input.or(self.get("mapreduce.job.inputformat.class")).unwrap_or("TextInputFormat")
    }

    /// How the input is divided into map tasks.
    pub(super) fn division(&self, classes: &Classes<'_>) -> Result<Division, String> {
        let format = class(self.input_format(classes));
        let lines = self.number("mapreduce.input.lineinputformat.linespermap")?.unwrap_or(1).max(1);
        Ok(Division {
            tasks: self.number("mapreduce.job.maps")?,
            least: self.number("mapreduce.input.fileinputformat.split.minsize")?,
            most: self.number("mapreduce.input.fileinputformat.split.maxsize")?.filter(|most| *most > 0),
            combines: format == "CombineTextInputFormat",
            lines: if format == "NLineInputFormat" { Some(lines) } else { None },
        })
    }

    /// Whether lines consist of only a key. `side` names the setting that decides this, such as `stream.map.input`. The
    /// flag `-io` overrides it.
    fn key_only(&self, side: &str, classes: &Classes<'_>) -> Result<bool, String> {
        // As in Hadoop, case does not matter.
        let line_format = classes.io.or(self.get(side)).unwrap_or_default();
        match line_format.trim() {
            text if text.is_empty() || text.eq_ignore_ascii_case("text") => Ok(false),
            text if text.eq_ignore_ascii_case("keyonlytext") => Ok(true),
            other => Err(format!("unknown line format {other}; use text or keyonlytext")),
        }
    }

    /// The form in which mappers read the input.
    fn mapper_input(&self, classes: &Classes<'_>) -> Result<MapperInput, String> {
        let format = self.input_format(classes);
        let key_only = self.key_only("stream.map.input", classes)?;
        let between = self.separator("stream.map.input.field.separator");

        // By default, Hadoop omits the key (the line's offset) only for `TextInputFormat`.
        let is_plain_text = class(format) == "TextInputFormat";
        let ignores_key = self.boolean("stream.map.input.ignoreKey")?.unwrap_or(is_plain_text);
        match class(format) {
            "TextInputFormat" | "StreamInputFormat" if classes.reader.is_some() => {
                Ok(if key_only { MapperInput::Lines } else { MapperInput::Keys(between) })
            }
            "TextInputFormat" | "NLineInputFormat" | "CombineTextInputFormat" => {
                Ok(if ignores_key || key_only { MapperInput::Lines } else { MapperInput::Offsets(between) })
            }
            "KeyValueTextInputFormat" => Ok(MapperInput::Pairs {
                separator: self.separator("mapreduce.input.keyvaluelinerecordreader.key.value.separator"),
                read: match (key_only, ignores_key) {
                    (true, _) => PairFields::Key,
                    (_, true) => PairFields::Value,
                    _ => PairFields::Both(between),
                },
            }),
            _ => Err(format!(
                "unknown input format {format}; use TextInputFormat, KeyValueTextInputFormat, NLineInputFormat or \
                 CombineTextInputFormat"
            )),
        }
    }

    /// Settings for dividing, sorting and writing lines.
    pub(super) fn text(&self, classes: &Classes<'_>) -> Result<Text, String> {
        if let Some(output) = classes.output.filter(|output| class(output) != "TextOutputFormat") {
            return Err(format!(
                "unknown output format {output}; use TextOutputFormat, or --split-by-key for a folder for each key"
            ));
        }

        let key_only = |side| self.key_only(side, classes);
        let maps_only_keys = key_only("stream.map.output")?;
        let reduces_only_keys = key_only("stream.reduce.output")?;
        let fields = |is_key_only: bool, separator, keys| {
            if is_key_only { Ok(Fields { keys: 0, ..Fields::default() }) } else { self.fields(separator, keys) }
        };

        let between = self.separator("stream.reduce.input.field.separator");
        let delimiter = self.get("textinputformat.record.delimiter").filter(|text| !text.is_empty());
        let delimiter = delimiter.map(|text| Delimiter::new(text.as_bytes())).transpose();
        let delimiter = delimiter.map_err(|e| format!("textinputformat.record.delimiter: {e}"))?;
        let key_separator = self.separator("mapreduce.map.output.key.field.separator");

        Ok(Text {
            mapper_input: self.mapper_input(classes)?,
            records: match classes.reader {
                Some(reader) => Format::Marked(reader::marks(reader)?),
                None => delimiter.map_or(Format::Lines, Format::Delimited),
            },
            mapped: fields(maps_only_keys, "stream.map.output.field.separator", "stream.num.map.output.key.fields")?,
            pair_separator: PairSeparator(if key_only("stream.reduce.input")? { None } else { Some(between) }),
            // These fields also parse the output of combiners. That output has values unless both the mappers and the
            // reducers write only keys.
            reduced: fields(
                maps_only_keys && reduces_only_keys,
                "stream.reduce.output.field.separator",
                "stream.num.reduce.output.key.fields",
            )?,
            written: Written {
                separator: self.get("mapreduce.output.textoutputformat.separator").unwrap_or("\t").into(),
                bare: classes.bare,
                key_only: if classes.reduces { reduces_only_keys } else { maps_only_keys },
            },
            partition: self.partition(classes, key_separator.clone())?,
            comparator: self.comparator(key_separator)?,
        })
    }

    /// The key fields that the setting `name` selects.
    fn keys(&self, name: &str) -> Result<Vec<KeySpec>, String> {
        let (keys, _) = key_options::parse(self.get(name).unwrap_or_default())?;
        Ok(keys)
    }

    fn partition(&self, classes: &Classes<'_>, separator: Vec<u8>) -> Result<Partition, String> {
        let name = classes.partitioner.or(self.get("mapreduce.job.partitioner.class")).unwrap_or("HashPartitioner");
        match class(name) {
            "HashPartitioner" => Ok(Partition::Whole),
            "KeyFieldBasedPartitioner" => {
                let keys = match self.number("mapreduce.partition.keypartitioner.num.fields")? {
                    Some(0) => Vec::new(),
                    Some(n) => vec![KeySpec::fields(usize::try_from(n).unwrap_or(usize::MAX))],
                    None => self.keys(PARTITIONER_OPTIONS)?,
                };
                Ok(Partition::Fields { keys, separator })
            }
            _ => Err(format!("unknown partitioner {name}; use HashPartitioner or KeyFieldBasedPartitioner")),
        }
    }

    fn comparator(&self, separator: Vec<u8>) -> Result<Comparator, String> {
        let name = self.get("mapreduce.job.output.key.comparator.class").unwrap_or("Text");
        match class(name) {
            "Text" | "Comparator" | "Text$Comparator" => Ok(Comparator::Bytes),
            "KeyFieldBasedComparator" => Ok(match self.keys(COMPARATOR_OPTIONS)? {
                keys if keys.is_empty() => Comparator::Bytes,
                keys => Comparator::Fields { keys, separator },
            }),
            _ => Err(format!("unknown comparator {name}; use KeyFieldBasedComparator")),
        }
    }
}

/// Classes and options that have their own flags.
#[derive(Default)]
pub(super) struct Classes<'c> {
    pub(super) input: Option<&'c str>,
    pub(super) reader: Option<&'c str>,
    pub(super) output: Option<&'c str>,
    pub(super) partitioner: Option<&'c str>,
    pub(super) io: Option<&'c str>,
    pub(super) bare: bool,
    /// Whether the job has a reducer, which then writes the output.
    pub(super) reduces: bool,
}

/// The name of a class without its package.
pub(super) fn class(name: &str) -> &str {
    name.trim().rsplit('.').next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(defines: &[&str]) -> Settings {
        Settings::new(&defines.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap()
    }

    fn text(defines: &[&str]) -> Text {
        settings(defines).text(&Classes::default()).unwrap()
    }

    #[test]
    fn old_and_new_names_have_the_same_effect() {
        let new = text(&[
            "mapreduce.job.partitioner.class=org.apache.hadoop.mapred.lib.KeyFieldBasedPartitioner",
            "mapreduce.partition.keypartitioner.options=-k1,2",
            "mapreduce.map.output.key.field.separator=.",
            "mapreduce.job.output.key.comparator.class=org.apache.hadoop.mapreduce.lib.partition.KeyFieldBasedComparator",
            "mapreduce.partition.keycomparator.options=-k2,2nr",
        ]);
        let old = text(&[
            "mapred.partitioner.class=KeyFieldBasedPartitioner",
            "mapred.text.key.partitioner.options=-k1,2",
            "map.output.key.field.separator=.",
            "mapred.output.key.comparator.class=KeyFieldBasedComparator",
            "mapred.text.key.comparator.options=-k2,2nr",
        ]);
        assert_eq!(new, old);
        assert_ne!(new, text(&[]));
        assert_eq!(text(&["stream.map.output.field.separator="]).mapped, Fields::default());
        let fields = text(&["stream.map.output.field.separator=::", "stream.num.map.output.key.fields=4"]).mapped;
        assert_eq!((fields.separator.as_slice(), fields.keys), (&b"::"[..], 4));
    }

    #[test]
    fn codecs_of_the_output_are_found_by_their_class() {
        let codec = |defines: &[&str]| settings(defines).compression();
        let [on, old] = ["mapreduce.output.fileoutputformat.compress=true", "mapred.output.compress=True"];
        let class = "mapreduce.output.fileoutputformat.compress.codec=org.apache.hadoop.io.compress.";
        for (name, kind) in [
            ("DefaultCodec", Compression::Deflate),
            ("GzipCodec", Compression::Gzip),
            ("BZip2Codec", Compression::Bzip2),
            ("ZStandardCodec", Compression::Zstd),
        ] {
            assert_eq!(codec(&[on, &format!("{class}{name}")]), Ok(Some(kind)));
            assert_eq!(codec(&[old, &format!("mapred.output.compression.codec={name}")]), Ok(Some(kind)));
            assert_eq!(codec(&[&format!("{class}{name}")]), Ok(None), "compression is off by default");
        }
        assert_eq!(codec(&[old]), Ok(Some(Compression::Deflate)));
        let refused = codec(&[on, &format!("{class}SnappyCodec")]).unwrap_err();
        assert!(refused.contains("SnappyCodec"), "{refused}");
    }

    #[test]
    fn the_last_of_an_old_and_a_new_name_counts() {
        let both = settings(&["mapreduce.job.reduces=2", "mapred.reduce.tasks=5"]);
        assert_eq!(both.number("mapreduce.job.reduces"), Ok(Some(5)));
        let note = "mapreduce.job.reduces=2 and mapred.reduce.tasks=5 are the same setting; the last one is used";
        assert_eq!(both.notes(), [note]);
        assert_eq!(settings(&["mapreduce.job.reduces=2", "mapred.reduce.tasks=2"]).notes(), [""; 0]);
        let names: Vec<_> = both.iter().collect();
        assert_eq!(names, [("mapreduce.job.reduces", "5"), ("mapred.reduce.tasks", "5")]);
    }

    #[test]
    fn unknown_settings_are_noted_unless_they_have_no_effect() {
        let noted = settings(&[
            "mapreduce.job.reducers=4",
            "mapreduce.map.memory.mb=2048",
            "mapred.child.java.opts=-Xmx1g",
            "mapred.job.queue.name=slow",
            "mapreduce.map.speculative=false",
            "mapred.compress.map.output=true",
            "mapred.output.compression.type=BLOCK",
            "mapred.job.name=x",
            "my.word=the",
        ]);
        let note = "unknown settings, which only the scripts can read: mapreduce.job.reducers, my.word";
        assert_eq!(noted.notes(), [note]);
        let ignored = settings(&["mapred.text.key.partitioner.options=-k1 -rn"]).notes();
        assert!(ignored.len() == 1 && ignored[0].contains("'-rn' is ignored"), "{ignored:?}");
    }

    #[test]
    fn each_side_of_the_scripts_can_have_only_keys() {
        let [map_in, map_out, reduce_in, reduce_out] =
            ["stream.map.input", "stream.map.output", "stream.reduce.input", "stream.reduce.output"]
                .map(|side| format!("{side}=keyonlytext"));
        assert_eq!(text(&[]), text(&["stream.map.output=text"]));
        assert_eq!(text(&[&map_out]).mapped.keys, 0);
        assert_eq!(text(&[&reduce_in]).pair_separator, PairSeparator(None));
        let reduces = |define: &str, reduces| {
            settings(&[define]).text(&Classes { reduces, ..Classes::default() }).unwrap().written.key_only
        };
        let written = [
            reduces(&map_out, false),
            reduces(&map_out, true),
            reduces(&reduce_out, false),
            reduces(&reduce_out, true),
        ];
        assert_eq!(written, [true, false, false, true]);
        let pairs = "mapred.input.format.class=KeyValueTextInputFormat";
        assert!(matches!(text(&[pairs, &map_in]).mapper_input, MapperInput::Pairs { read: PairFields::Key, .. }));
        let aliases = Classes { io: Some("keyOnlyText"), reduces: true, ..Classes::default() };
        let aliases = settings(&["stream.reduce.input=text"]).text(&aliases).unwrap();
        assert_eq!(
            (aliases.mapped.keys, aliases.pair_separator, aliases.reduced.keys, aliases.written.key_only),
            (0, PairSeparator(None), 0, true)
        );
        assert!(settings(&["stream.map.output=typedbytes"]).text(&Classes::default()).is_err());
    }

    #[test]
    fn mappers_read_offsets_unless_they_are_ignored() {
        let mapper_input =
            |format: &str, more: &str| text(&[&format!("mapred.input.format.class={format}"), more]).mapper_input;
        let offsets = MapperInput::Offsets(b"\t".to_vec());
        assert_eq!(mapper_input("TextInputFormat", "x=y"), MapperInput::Lines);
        assert_eq!(mapper_input("TextInputFormat", "stream.map.input.ignoreKey=false"), offsets);
        for format in ["NLineInputFormat", "org.apache.hadoop.mapred.lib.CombineTextInputFormat"] {
            assert_eq!(mapper_input(format, "x=y"), offsets);
            assert_eq!(mapper_input(format, "stream.map.input.ignoreKey=true"), MapperInput::Lines);
        }
        let value = mapper_input("KeyValueTextInputFormat", "stream.map.input.ignoreKey=true");
        assert!(matches!(value, MapperInput::Pairs { read: PairFields::Value, .. }));
        assert_eq!(text(&["stream.num.map.output.key.fields=0"]).mapped.keys, 1);
    }

    #[test]
    fn settings_divide_the_input() {
        let division = |defines: &[&str]| settings(defines).division(&Classes::default()).unwrap();
        assert_eq!(division(&["mapred.line.input.format.linespermap=3"]), Division::default());
        let lines = ["mapreduce.job.inputformat.class=NLineInputFormat", "mapred.line.input.format.linespermap=3"];
        assert_eq!(division(&lines).lines, Some(3));
        assert_eq!(division(&lines[..1]).lines, Some(1));
        assert!(division(&["mapred.input.format.class=CombineTextInputFormat"]).combines);
        let sizes = division(&["mapred.min.split.size=5", "mapred.max.split.size=7", "mapred.map.tasks=9"]);
        assert_eq!((sizes.least, sizes.most, sizes.tasks), (Some(5), Some(7), Some(9)));
    }
}
