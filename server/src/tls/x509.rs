//! Reads the fields of a certificate for display.
//!
//! Nothing is verified here, so no decision may depend on these fields.

use std::net::IpAddr;

use jiff::{SignedDuration, civil};
use x509_parser::prelude::{ASN1Time, FromDer as _, GeneralName, X509Certificate};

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

impl Certificate {
    /// Parses a certificate in DER. `None` if it is invalid.
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let common_name = parsed.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
        let names = match parsed.subject_alternative_name().ok()? {
            Some(extension) => extension.value.general_names.as_slice(),
            None => &[],
        };
        let validity = parsed.validity();
        Some(Self {
            subject: parsed.subject().to_string(),
            common_name: common_name.unwrap_or_default().into(),
            names: names.iter().filter_map(name).collect(),
            begins: time(validity.not_before),
            ends: time(validity.not_after),
            ends_at: validity.not_after.timestamp().try_into().unwrap_or(0),
        })
    }
}

fn time(time: ASN1Time) -> String {
    // Use a civil date, because the last day of 9999, which means "never expires" (RFC 5280, section 4.1.2.5), is
    // outside the range of `jiff::Timestamp`.
    let epoch = civil::date(1970, 1, 1).at(0, 0, 0, 0);
    let since_epoch = SignedDuration::from_secs(time.timestamp());
    epoch.saturating_add(since_epoch).strftime("%F %T UTC").to_string()
}

/// Formats a subject alternative name. `None` for kinds of names that nodes do not use.
fn name(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) | GeneralName::URI(name) => Some(name.into()),
        GeneralName::IPAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(octets).map(IpAddr::from);
            let address = v4.or(v6).ok()?;
            Some(address.to_string())
        }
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
        assert_eq!(read.ends_at, 2_587_593_600);
    }

    #[test]
    fn the_date_that_means_never_is_shown() {
        let never = ASN1Time::from_timestamp(253_402_300_799).unwrap();
        assert_eq!(time(never), "9999-12-31 23:59:59 UTC");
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
