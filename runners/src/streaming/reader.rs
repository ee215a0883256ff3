//! Parses the flag `-inputreader`, which selects records that lie between a begin mark and an end mark, like Hadoop's
//! `StreamXmlRecordReader`.

use gristmill_engine::app::Marks;

use super::settings::class;

/// Parses the marks of `StreamXmlRecord,begin=MARK,end=MARK`. The class's other settings are ignored: they only tune
/// Hadoop's search for the marks.
pub(super) fn marks(reader: &str) -> Result<Marks, String> {
    let (name, settings) = reader.split_once(',').unwrap_or((reader, ""));
    if !matches!(class(name), "StreamXmlRecord" | "StreamXmlRecordReader") {
        return Err(format!("unknown input reader {name}; use StreamXmlRecord,begin=<page>,end=</page>"));
    }

    let mark = |wanted: &str| {
        let pairs = settings.split(',').filter_map(|setting| setting.split_once('='));
        let last_pair = pairs.rev().find(|(name, _)| *name == wanted);
        let mark = last_pair.map(|(_, value)| value);
        mark.ok_or_else(|| format!("-inputreader needs {wanted}=MARK, as in StreamXmlRecord,begin=<page>,end=</page>"))
    };

    let begin = mark("begin")?;
    let end = mark("end")?;
    Marks::new(begin.as_bytes(), end.as_bytes()).map_err(|e| format!("-inputreader: {e}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_read_from_the_flag() {
        let page = Marks::new(b"<page>", b"</page>");
        for reader in [
            "StreamXmlRecord,begin=<page>,end=</page>",
            "org.apache.hadoop.streaming.StreamXmlRecordReader,slowmatch=true,end=</page>,begin=<page>",
        ] {
            assert_eq!(marks(reader), page, "{reader}");
        }
        let attribute = marks("StreamXmlRecord,begin=<row id=,end=/>");
        assert_eq!(attribute, Marks::new(b"<row id=", b"/>"));
        for (reader, message) in [
            ("StreamXmlRecord,begin=<page>", "needs end=MARK"),
            ("StreamXmlRecord", "needs begin=MARK"),
            ("StreamXmlRecord,begin=a,end=a", "must not overlap"),
            ("AutoInputReader", "unknown input reader"),
        ] {
            assert!(marks(reader).unwrap_err().contains(message), "{reader}");
        }
    }
}
