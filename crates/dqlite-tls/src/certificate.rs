//! Reads certificate fields for messages: subject, issuer, names, dates.

use std::fmt;
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use x509_parser::prelude::{GeneralName, X509Name, parse_x509_certificate};

use dqlite_proto::internal::name_patterns::{ATTRIBUTES, attributes};

const MAX_SHOWN_NAMES: usize = 8;

/// The fields of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// The subject, as `CN=db1, O=Example`.
    pub subject: String,
    /// The issuer, in the same form.
    pub issuer: String,
    /// The DNS names and IP addresses.
    pub names: Vec<String>,
    /// The start of the validity period, in seconds since 1970.
    pub not_before: i64,
    /// The end of the validity period, in seconds since 1970.
    pub not_after: i64,
}

impl Facts {
    /// Reads a certificate in DER. The fields stay empty if it cannot be parsed.
    pub fn read(der: &[u8]) -> Self {
        let Ok((_, certificate)) = parse_x509_certificate(der) else {
            return Self::default();
        };
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        Self {
            subject: name(certificate.subject()),
            issuer: name(certificate.issuer()),
            names: names.filter_map(host).collect(),
            not_before: certificate.validity().not_before.timestamp(),
            not_after: certificate.validity().not_after.timestamp(),
        }
    }

    /// The common name of the subject.
    pub fn common_name(&self) -> Option<&str> {
        attributes(&self.subject).find_map(|attribute| attribute.strip_prefix("CN="))
    }

    /// The subject, or the first alternative name if the subject has no common name. A subject such
    /// as `O=Example` is that of a whole team.
    #[doc(hidden)]
    pub fn shown_name(&self) -> &str {
        match self.names.first() {
            Some(first) if self.common_name().is_none() => first,
            _ => &self.subject,
        }
    }

    /// The names as one line: `a, b`.
    pub fn names_text(&self) -> String {
        if self.names.is_empty() {
            return "no name at all".to_owned();
        }
        let shown = &self.names[..self.names.len().min(MAX_SHOWN_NAMES)];
        let more = self.names.len() - shown.len();
        let more = if more > 0 {
            format!(" and {more} more")
        } else {
            String::new()
        };
        format!("{}{more}", shown.join(", "))
    }

    /// Describes an invalid date, for example `expired 2 days ago`.
    pub fn dates_text(&self, now: SystemTime) -> Option<String> {
        let now = unix(now);
        if now > self.not_after {
            let ago = now.abs_diff(self.not_after);
            return Some(format!("expired {} ago", Span(ago)));
        }
        (now < self.not_before).then(|| {
            let ahead = self.not_before.abs_diff(now);
            format!("is not valid before {} from now", Span(ahead))
        })
    }

    /// The time until the certificate expires; `None` if it has expired.
    pub fn left(&self, now: SystemTime) -> Option<Duration> {
        u64::try_from(self.not_after.saturating_sub(unix(now)))
            .ok()
            .map(Duration::from_secs)
    }
}

/// A time span, displayed in its largest whole unit.
pub(crate) struct Span(pub(crate) u64);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 3] = [(86_400, "day"), (3_600, "hour"), (60, "minute")];
        let unit = UNITS.iter().find(|(seconds, _)| self.0 >= *seconds);
        let (seconds, unit) = unit.copied().unwrap_or((1, "second"));
        let number = self.0 / seconds;
        let plural = if number == 1 { "" } else { "s" };
        write!(f, "{number} {unit}{plural}")
    }
}

fn unix(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .ok()
        .and_then(|since| i64::try_from(since.as_secs()).ok())
        .unwrap_or_default()
}

fn name(name: &X509Name<'_>) -> String {
    let parts = name.iter_attributes().filter_map(|attribute| {
        let oid = attribute.attr_type().as_bytes();
        let (_, label) = ATTRIBUTES
            .iter()
            .find(|(last, _)| oid == [0x55, 0x04, *last])?;
        let value = String::from_utf8_lossy(attribute.as_slice()).replace(char::is_control, "?");
        Some(format!("{label}={value}"))
    });
    parts.collect::<Vec<_>>().join(", ")
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn fields_are_read() {
        let mut params = rcgen::CertificateParams::new(["db1".into(), "::1".into()]).unwrap();
        params.distinguished_name.push(
            rcgen::DnType::CommonName,
            "d
b",
        );
        // The two dates have different formats in a certificate.
        params.not_before = rcgen::date_time_ymd(2000, 2, 29);
        params.not_after = rcgen::date_time_ymd(2100, 3, 1);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap());
        let facts = Facts::read(certificate.unwrap().der());
        assert_eq!(
            [&facts.subject, &facts.names_text()],
            ["CN=d?b", "db1, ::1"]
        );
        assert_eq!(
            [facts.not_before, facts.not_after],
            [11_016 * 86_400, 47_541 * 86_400]
        );
    }

    #[test]
    fn time_spans_use_largest_unit() {
        let text = |seconds| Span(seconds).to_string();
        assert_eq!(text(172_800 + 5), "2 days");
        assert_eq!(text(86_400), "1 day");
        assert_eq!(text(7_205), "2 hours");
        assert_eq!(text(59), "59 seconds");
    }

    proptest! {
        #[test]
        fn random_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Facts::read(&bytes);
        }
    }
}
