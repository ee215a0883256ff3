//! Writes inputs and reads outputs in formats other than plain lines, without using the engine's code.

use std::io::{Read as _, Write as _};

use flate2::{Compression, read::MultiGzDecoder, write::GzEncoder};

/// The names that the built-in apps give to their columns, in order.
const COLUMNS: [&str; 3] = ["word", "record", "count"];

pub(crate) fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).expect("memory takes all bytes")
}

/// Encodes `text` as CSV with one column, `text`. Each quoted cell holds two lines, so that half of the line breaks are
/// inside a row.
pub(crate) fn csv(text: &str) -> Vec<u8> {
    let lines = Vec::from_iter(text.lines());
    let mut csv = String::from("text\n");
    for cell in lines.chunks(2) {
        csv += &format!("\"{}\"\n", cell.join("\n"));
    }
    csv.into_bytes()
}

/// The content of a part before compression.
pub(crate) fn unpacked(name: &str, part: &[u8]) -> Result<Vec<u8>, String> {
    if !name.ends_with(".gz") || part.is_empty() {
        return Ok(part.to_vec());
    }

    let mut bytes = Vec::new();
    MultiGzDecoder::new(part).read_to_end(&mut bytes).map_err(|e| format!("{name}: {e}"))?;
    Ok(bytes)
}

/// The records of a part as lines of tab-separated fields. Assumes that fields contain no commas or quotes, which holds
/// for the simulator's texts.
pub(crate) fn lines(name: &str, part: &[u8]) -> Result<Vec<u8>, String> {
    let bytes = unpacked(name, part)?;
    let text = String::from_utf8_lossy(&bytes);
    let rows: Result<Vec<Vec<String>>, String> = match name.split('.').nth(1) {
        Some("csv") => rows_of_csv(&text),
        Some("jsonl") => text.lines().map(fields_of_json).collect(),
        #[cfg(feature = "campaigns")]
        Some("parquet") => parquet::rows(part).map_err(|e| e.to_string()),
        _ => return Ok(bytes),
    };

    let rows = rows.map_err(|why| format!("{name}: {why}"))?;
    Ok(rows.into_iter().flat_map(|fields| (fields.join("\t") + "\n").into_bytes()).collect())
}

fn rows_of_csv(text: &str) -> Result<Vec<Vec<String>>, String> {
    let cells = |row: &str| -> Vec<String> { row.split(',').map(|cell| cell.trim_matches('"').into()).collect() };
    let mut rows = text.lines().map(cells);

    let header = rows.next().unwrap_or_default();
    if !header.iter().all(|name| COLUMNS.contains(&name.as_str())) {
        return Err("it has no header".into());
    }
    Ok(rows.collect())
}

fn fields_of_json(line: &str) -> Result<Vec<String>, String> {
    let row: serde_json::Value = serde_json::from_str(line).map_err(|e| e.to_string())?;
    let fields = COLUMNS.iter().filter_map(|name| row.get(name));
    Ok(fields.map(|field| field.as_str().map_or_else(|| field.to_string(), String::from)).collect())
}

#[cfg(feature = "campaigns")]
pub(crate) mod parquet {
    use std::sync::Arc;

    use parquet::data_type::{ByteArray, ByteArrayType};
    use parquet::errors::Result;
    use parquet::file::properties::WriterProperties;
    use parquet::file::reader::{FileReader as _, SerializedFileReader};
    use parquet::file::writer::SerializedFileWriter;
    use parquet::record::Field;
    use parquet::schema::parser::parse_message_type;

    /// Rows in each row group.
    const GROUP: usize = 200;

    /// Encodes `text` as Parquet with one column, `text`, and a row for each line.
    pub(crate) fn of(text: &str) -> Result<Vec<u8>> {
        let schema = Arc::new(parse_message_type("message lines { required binary text (STRING); }")?);
        // Disable dictionary encoding, which would make the file too small to be split into several tasks.
        let plain = WriterProperties::builder().set_dictionary_enabled(false).build();
        let mut file = SerializedFileWriter::new(Vec::new(), schema, plain.into())?;

        let values: Vec<ByteArray> = text.lines().map(ByteArray::from).collect();
        for lines in values.chunks(GROUP) {
            let mut group = file.next_row_group()?;
            while let Some(mut column) = group.next_column()? {
                column.typed::<ByteArrayType>().write_batch(lines, None, None)?;
                column.close()?;
            }
            group.close()?;
        }
        file.into_inner()
    }

    pub(super) fn rows(part: &[u8]) -> Result<Vec<Vec<String>>> {
        let text = |(_, field): (String, Field)| if let Field::Str(text) = field { text } else { field.to_string() };
        let file = SerializedFileReader::new(bytes::Bytes::copy_from_slice(part))?;

        let mut rows = Vec::new();
        for row in file.get_row_iter(None)? {
            let columns = row?.into_columns();
            rows.push(columns.into_iter().map(text).collect());
        }
        Ok(rows)
    }
}
