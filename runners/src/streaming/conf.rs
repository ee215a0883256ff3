//! Reads the files of `-conf`: Hadoop's XML configuration, a list of properties with `name`, `value` and `final`.
//! Source of the format: Hadoop's class `Configuration` (3.x).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion, escape};

use super::names;

/// Maximum bytes of a file.
const FILE_BYTES: u64 = 1 << 20;
/// Maximum number of `${…}` references that are expanded in one value, as in Hadoop.
const REFERENCES: usize = 20;
/// Maximum total bytes that expanding references may add to all values.
const ADDED_BYTES: usize = 1 << 20;

#[derive(Default)]
struct Property {
    name: String,
    value: Option<String>,
    /// Whether later properties of this name are ignored.
    is_final: bool,
}

impl Property {
    /// Sets the field named `field`, from an XML attribute or child element.
    fn set(&mut self, field: &str, text: &str) {
        match field {
            "name" => self.name = text.trim().into(),
            "value" => self.value = Some(text.into()),
            "final" => self.is_final = text == "true",
            _ => {}
        }
    }
}

/// Reads the settings of these files in order, each as `NAME=VALUE`. `defines` are the settings of `-D`, and are used
/// here only to expand references. The caller appends them to the result, so that they override even `final` settings.
pub(super) fn defines(files: &[PathBuf], defines: &[String]) -> Result<Vec<String>, String> {
    let mut settings = Vec::new();
    let mut finals = BTreeSet::new();
    for file in files {
        let properties = read(file).map_err(|e| format!("cannot read -conf {}: {e}", file.display()))?;
        for Property { name, value, is_final } in properties {
            let may_be_set = !finals.contains(names::newest(&name));
            if is_final {
                finals.insert(names::newest(&name).to_string());
            }
            if may_be_set && let Some(value) = value {
                settings.push((name, value));
            }
        }
    }

    let from_files = settings.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    let pairs = from_files.chain(defines.iter().filter_map(|define| define.split_once('=')));
    let values = pairs.map(|(name, value)| (names::newest(name.trim()), value)).collect();
    let mut room = ADDED_BYTES;
    let define = |(name, value): &(String, String)| match expanded(value, &values, &mut room) {
        Ok(value) => Ok(format!("{name}={value}")),
        Err(e) => Err(format!("the setting {name} of -conf {e}; write its value without ${{…}}")),
    };
    settings.iter().map(define).collect()
}

/// Replaces each `${NAME}` with that setting, and `${env.NAME}` with that variable. As in Hadoop, expansion stops at
/// the first unknown name. The number of inserted bytes is subtracted from `room`.
fn expanded(value: &str, values: &BTreeMap<&str, &str>, room: &mut usize) -> Result<String, &'static str> {
    let mut value = value.to_string();
    for _ in 0..=REFERENCES {
        let Some(first) = value.find("${") else { return Ok(value) };
        let Some(len) = value[first..].find('}') else { return Ok(value) };
        let end = first + len;
        let begin = value[..end].rfind("${").unwrap_or(first);
        let name = &value[begin + "${".len()..end];
        let Some(text) = look_up(name, values) else { return Ok(value) };

        *room = room.checked_sub(text.len()).ok_or("makes the settings grow by more than 1 MiB")?;
        value.replace_range(begin..=end, &text);
    }
    Err("refers to itself, or to more than 20 settings")
}

/// The text of the reference `${name}`.
fn look_up(name: &str, values: &BTreeMap<&str, &str>) -> Option<String> {
    if name == "user.name" {
        return std::env::var("USER").ok();
    }
    let Some(variable) = name.strip_prefix("env.") else {
        return values.get(names::newest(name)).map(ToString::to_string);
    };
    let Some((variable, default)) = variable.split_once(":-") else {
        return std::env::var(variable).ok();
    };

    let text = std::env::var(variable).unwrap_or_default();
    Some(if text.is_empty() { default.into() } else { text })
}

fn read(file: &Path) -> Result<Vec<Property>, Box<dyn std::error::Error>> {
    let file = file.to_str().and_then(|url| url.strip_prefix("file://")).map_or(file, Path::new);
    let mut bytes = Vec::new();
    std::fs::File::open(file)?.take(FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES {
        return Err("it exceeds 1 MiB".into());
    }

    let text = String::from_utf8(bytes).map_err(|_| "it is not UTF-8; save it in that encoding")?;
    let text = text.trim_start_matches('\u{feff}');
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    parse(&mut reader).map_err(|e| {
        let before = text.bytes().take(reader.buffer_position() as usize);
        let line = 1 + before.filter(|byte| *byte == b'\n').count();
        format!("line {line}: {e}").into()
    })
}

fn parse(reader: &mut Reader<&[u8]>) -> Result<Vec<Property>, Box<dyn std::error::Error>> {
    let mut properties = Vec::new();
    let mut property = Property::default();
    let mut text = String::new();
    let mut depth = 0_usize;

    loop {
        match reader.read_event()? {
            Event::Start(tag) => {
                match tag.local_name().as_ref() {
                    "configuration" => {}
                    _ if depth == 0 => return Err("the outer element must be <configuration>".into()),
                    "include" => return Err("xi:include is not supported; give that file with another -conf".into()),
                    "property" => property = of_attributes(&tag)?,
                    _ => {}
                }
                text.clear();
                depth += 1;
            }
            Event::Text(part) => text += &part.xml10_content(),
            Event::CData(part) => text += &part.xml10_content(),
            Event::GeneralRef(name) => {
                let entity = format!("&{};", &*name);
                text += &escape::unescape(&entity)?;
            }
            Event::End(tag) => {
                match tag.local_name().as_ref() {
                    "property" if property.name.contains('=') => return Err("a name must not contain '='".into()),
                    "property" if !property.name.is_empty() => {
                        properties.push(property);
                        property = Property::default();
                    }
                    // An empty element sets nothing.
                    field if !text.is_empty() => property.set(field, &text),
                    _ => {}
                }

                depth = depth.saturating_sub(1);
                if depth == 0 {
                    return Ok(properties);
                }
            }
            Event::Eof => return Err("the file ends before </configuration>".into()),
            _ => {}
        }
    }
}

/// The short form of a property: `<property name="a" value="b"/>`.
fn of_attributes(tag: &BytesStart<'_>) -> Result<Property, quick_xml::Error> {
    let mut property = Property::default();
    for attribute in tag.attributes() {
        let attribute = attribute?;
        property.set(attribute.key.as_ref(), &attribute.normalized_value(XmlVersion::Implicit1_0)?);
    }
    Ok(property)
}
