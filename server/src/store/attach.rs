//! The flag `--attach`: an additional bucket that jobs may use, with its access rights and credentials.

use std::str::FromStr;

use gristmill_cluster::store::Attached;

use super::Location;

/// A value of `--attach`: `URL[,read=ROLE]…[,write=ROLE]…[,env=PREFIX]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attach {
    pub(super) location: Location,
    pub(super) attached: Attached,
    /// Prefix of the environment variables with the bucket's address and credentials, such as `LAKE_` in
    /// `LAKE_AWS_REGION`.
    pub(super) prefix: String,
}

impl FromStr for Attach {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut fields = text.split(',');
        let location: Location = fields.next().unwrap_or_default().parse()?;
        if let Location::Folder(_) = location {
            return Err("only buckets can be attached: s3://, az:// or gs://".into());
        }

        let mut readers = Vec::new();
        let mut writers = Vec::new();
        let mut prefix = String::new();
        for field in fields {
            match field.split_once('=').filter(|(_, value)| !value.is_empty()) {
                Some(("read", role)) => readers.push(role.into()),
                Some(("write", role)) => writers.push(role.into()),
                Some(("env", value)) if prefix.is_empty() => prefix = value.into(),
                _ => return Err(format!("unexpected '{field}'; use read=ROLE, write=ROLE and at most one env=PREFIX")),
            }
        }
        Ok(Self { attached: Attached { url: location.to_string(), readers, writers }, location, prefix })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_may_be_repeated_and_other_fields_are_refused() {
        let attach: Attach = "s3://lake/a/,read=x,write=y,read=z,env=LAKE_".parse().unwrap();
        let Attached { url, readers, writers } = attach.attached;
        assert_eq!((&*url, readers.concat(), writers.concat()), ("s3://lake/a", "xz".into(), "y".into()));
        assert_eq!(attach.prefix, "LAKE_");
        for wrong in ["", "folder", "s3://lake,", "s3://lake,read=", "s3://lake,reed=x", "s3://lake,env=A,env=B"] {
            assert!(wrong.parse::<Attach>().is_err(), "{wrong}");
        }
    }
}
