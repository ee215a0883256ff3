//! Reads the fields of a certificate for display.
//!
//! Nothing is verified here, so no decision may depend on these fields.

use std::net::{Ipv4Addr, Ipv6Addr};

/// Tags of DER values.
mod tag {
    pub(crate) const OCTETS: u8 = 0x04;
    pub(crate) const OBJECT: u8 = 0x06;
    pub(crate) const SEQUENCE: u8 = 0x30;
    pub(crate) const SET: u8 = 0x31;
    pub(crate) const UTC_TIME: u8 = 0x17;
    pub(crate) const TIME: u8 = 0x18;
    pub(crate) const VERSION: u8 = 0xa0;
    pub(crate) const EXTENSIONS: u8 = 0xa3;
    pub(crate) const DNS: u8 = 0x82;
    pub(crate) const URI: u8 = 0x86;
    pub(crate) const ADDRESS: u8 = 0x87;
}

/// OID of the extension with the holder's names (subjectAltName).
const NAMES: [u8; 3] = [0x55, 0x1d, 0x11];
/// OID of the attribute CN.
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 3];

/// The fields of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Certificate {
    /// The certificate's holder: attributes as `CN=…`, separated by commas.
    pub subject: String,
    /// The subject's common name; empty if there is none.
    pub common_name: String,
    /// Host names, IP addresses and URIs of the holder.
    pub names: Vec<String>,
    /// Start of the validity period, as `2026-01-31 12:00:00 UTC`.
    pub begins: String,
    /// End of the validity period, in the same format.
    pub ends: String,
    /// End of the validity period, in seconds since 1970.
    pub ends_at: u64,
}

/// A sequence of DER values.
struct Values<'a>(&'a [u8]);

impl<'a> Values<'a> {
    /// Returns the next value as its tag and content. `None` if the value is incomplete or has more than 16 MiB.
    fn next(&mut self) -> Option<(u8, &'a [u8])> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, rest) = rest.split_first()?;
        let (length, rest) = match first {
            0..=0x7f => (usize::from(first), rest),
            0x81..=0x83 => {
                let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
                (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
            }
            _ => return None,
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// Returns the content of the next value, which must have this tag.
    fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }

    /// Returns the values inside the next value, which must have this tag.
    fn within(&mut self, tag: u8) -> Option<Self> {
        self.take(tag).map(Values)
    }
}

impl Certificate {
    /// Parses a certificate in DER. `None` if it is invalid.
    pub fn read(der: &[u8]) -> Option<Self> {
        let mut body = Values(der).within(tag::SEQUENCE)?.within(tag::SEQUENCE)?;
        // The fields are in this order: version, serial number, algorithm, issuer, validity, subject, key.
        body.within(tag::VERSION)?;
        for _ in 0..3 {
            body.next()?;
        }
        let mut times = body.within(tag::SEQUENCE)?;
        let (begins, ends) = (time(times.next()?)?, time(times.next()?)?);
        let (subject, common_name) = subject(body.within(tag::SEQUENCE)?)?;
        body.next()?;
        let ends_at = seconds(&ends);
        let mut read = Self { subject, common_name, names: Vec::new(), begins, ends, ends_at };
        while let Some((tag, content)) = body.next() {
            if tag == tag::EXTENSIONS {
                read.names = names(Values(content).within(tag::SEQUENCE)?)?;
            }
        }
        Some(read)
    }
}

/// Attributes of a subject, and its common name.
fn subject(mut sets: Values<'_>) -> Option<(String, String)> {
    let (mut all, mut common) = (Vec::new(), String::new());
    while let Some((_, set)) = sets.next().filter(|(tag, _)| *tag == tag::SET) {
        let mut attribute = Values(set).within(tag::SEQUENCE)?;
        let kind = attribute.take(tag::OBJECT)?;
        let text = String::from_utf8_lossy(attribute.next()?.1).into_owned();
        all.push(format!("{}={text}", attribute_name(kind)));
        if kind == COMMON_NAME {
            common = text;
        }
    }
    Some((all.join(", "), common))
}

fn attribute_name(kind: &[u8]) -> &'static str {
    match kind {
        [0x55, 0x04, 3] => "CN",
        [0x55, 0x04, 5] => "serialNumber",
        [0x55, 0x04, 6] => "C",
        [0x55, 0x04, 7] => "L",
        [0x55, 0x04, 8] => "ST",
        [0x55, 0x04, 10] => "O",
        [0x55, 0x04, 11] => "OU",
        _ => "other",
    }
}

/// Formats a time as text. UTC_TIME has two-digit years, which stand for 1950 to 2049.
fn time((tag, content): (u8, &[u8])) -> Option<String> {
    let digits = std::str::from_utf8(content).ok()?.strip_suffix('Z')?;
    let century = match tag {
        tag::UTC_TIME if digits < "50" => "20",
        tag::UTC_TIME => "19",
        tag::TIME => "",
        _ => return None,
    };
    let digits = format!("{century}{digits}");
    if digits.len() != 14 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let part = |from: usize| &digits[from..from + 2];
    Some(format!("{}-{}-{} {}:{}:{} UTC", &digits[..4], part(4), part(6), part(8), part(10), part(12)))
}

/// Converts the text of [`time`] to seconds since 1970.
fn seconds(time: &str) -> u64 {
    let number = |at: usize, digits: usize| time.get(at..at + digits).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0);
    let (year, month, day) = (number(0, 4), number(5, 2), number(8, 2));
    // Count years from March, so that the leap day comes last.
    let (year, month) = if month > 2 { (year, month - 3) } else { (year.saturating_sub(1), month + 9) };
    let days = year * 365 + year / 4 + year / 400 + (month * 153 + 2) / 5 + day;
    let days = days.saturating_sub(year / 100 + 719_469);
    days * 86_400 + number(11, 2) * 3600 + number(14, 2) * 60 + number(17, 2)
}

/// The holder's names, from a certificate's extensions.
fn names(mut extensions: Values<'_>) -> Option<Vec<String>> {
    while let Some(mut extension) = extensions.within(tag::SEQUENCE) {
        if extension.take(tag::OBJECT)? != NAMES {
            continue;
        }
        let (mut tag, mut content) = extension.next()?;
        // A flag that says whether the extension is critical may precede the names.
        if tag != tag::OCTETS {
            (tag, content) = extension.next()?;
        }
        let mut names = Values(content).within(tag::SEQUENCE).filter(|_| tag == tag::OCTETS)?;
        let all = std::iter::from_fn(|| names.next());
        return Some(all.filter_map(|(tag, content)| name(tag, content)).collect());
    }
    Some(Vec::new())
}

/// A name as text. `None` for kinds of names that nodes do not use.
fn name(tag: u8, content: &[u8]) -> Option<String> {
    match tag {
        tag::DNS | tag::URI => Some(String::from_utf8_lossy(content).into_owned()),
        tag::ADDRESS => match content.len() {
            4 => <[u8; 4]>::try_from(content).ok().map(|octets| Ipv4Addr::from(octets).to_string()),
            16 => <[u8; 16]>::try_from(content).ok().map(|octets| Ipv6Addr::from(octets).to_string()),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, CustomExtension, DnType, KeyPair, SanType, date_time_ymd};

    use super::*;

    fn der() -> Vec<u8> {
        let names = ["master-0.masters", "10.0.0.5", "::1"].map(String::from);
        let mut params = CertificateParams::new(names).unwrap();
        params.subject_alt_names.push(SanType::URI("gristmill://master".try_into().unwrap()));
        params.subject_alt_names.push(SanType::Rfc822Name("a@b.example".try_into().unwrap()));
        params.distinguished_name.push(DnType::CommonName, "a master");
        params.distinguished_name.push(DnType::OrganizationName, "Example, Inc.");
        (params.not_before, params.not_after) = (date_time_ymd(2026, 7, 1), date_time_ymd(2051, 12, 31));
        // Put an unknown extension before the extension with the names.
        params.custom_extensions.push(CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 1], vec![5, 0]));
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn a_certificates_fields_are_parsed() {
        let read = Certificate::read(&der()).unwrap();
        assert_eq!((read.subject.as_str(), read.common_name.as_str()), ("CN=a master, O=Example, Inc.", "a master"));
        assert_eq!(read.names, ["master-0.masters", "10.0.0.5", "::1", "gristmill://master"]);
        assert_eq!((read.begins.as_str(), read.ends.as_str()), ("2026-07-01 00:00:00 UTC", "2051-12-31 00:00:00 UTC"));
        for (time, at) in [
            ("1970-01-01 00:00:00 UTC", 0),
            ("2000-02-29 12:34:56 UTC", 951_827_696),
            ("2100-03-01 00:00:00 UTC", 4_107_542_400),
            ("1950-01-02 03:04:05 UTC", 11_045),
            ("", 0),
        ] {
            assert_eq!(seconds(time), at, "{time}");
        }
        assert_eq!(read.ends_at, seconds(&read.ends));
        assert_eq!(time((tag::UTC_TIME, b"500102030405Z")).unwrap(), "1950-01-02 03:04:05 UTC");
        assert_eq!(time((tag::UTC_TIME, b"49010203040Z")), None);
        assert_eq!(time((tag::TIME, "204901020304éZ".as_bytes())), None);
    }

    #[test]
    fn malformed_certificates_do_not_panic() {
        let der = der();
        for end in 0..der.len() {
            assert_eq!(Certificate::read(&der[..end]), None, "{end} bytes");
        }
        for at in 0..der.len() {
            for byte in [0, 0x7f, 0x80, 0x83, 0x84, 0xff] {
                let mut other = der.clone();
                other[at] = byte;
                let _ = Certificate::read(&other);
            }
        }
    }
}
