//! The `format` keyword of CRD schemas. Several formats are looser or stricter than their RFCs, as upstream.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/extend-resources/custom-resource-definition-v1/#JSONSchemaProps>.

use std::net::Ipv6Addr;

use crate::names;

/// A check of a string.
type Check = fn(&str) -> bool;

/// The string formats, without hyphens.
pub(super) const STRINGS: &[(&str, Check)] = &[
    ("bsonobjectid", |text| text.len() == 24 && is_hex(text)),
    ("byte", is_base64),
    ("cidr", is_cidr),
    ("creditcard", is_card_number),
    ("date", is_date),
    ("datetime", is_date_time),
    ("duration", is_duration),
    ("email", |text| text.split_once('@').is_some_and(|(name, host)| !name.is_empty() && !host.is_empty())),
    ("hexcolor", |text| {
        Some(text.strip_prefix('#').unwrap_or(text)).is_some_and(|hex| [3, 6].contains(&hex.len()) && is_hex(hex))
    }),
    ("hostname", is_hostname),
    ("ipv4", |text| is_ipv4(text) || (text.contains('.') && is_ipv6(text))),
    ("ipv6", is_ipv6),
    ("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    ("isbn10", is_isbn10),
    ("isbn13", is_isbn13),
    ("k8slongname", |text| names::dns1123_subdomain(text).is_empty()),
    ("k8sshortname", |text| names::dns1123_label(text).is_empty()),
    ("mac", is_mac),
    ("password", |_| true),
    ("rgbcolor", is_rgb_color),
    ("ssn", |text| has_layout(&text.replace(' ', "-"), "000-00-0000")),
    ("uri", is_uri),
    ("uuid", |text| uuid_version(text).is_some()),
    ("uuid3", |text| matches!(uuid_version(text), Some((b'3', _)))),
    ("uuid4", |text| uuid_version(text) == Some((b'4', true))),
    ("uuid5", |text| uuid_version(text) == Some((b'5', true))),
];

fn check(format: &str) -> Option<Check> {
    // No name is longer, and a schema's format may be long and apply to many values.
    let format = Some(format).filter(|format| (1..=32).contains(&format.len()))?.replace('-', "");
    STRINGS.iter().find(|(name, _)| *name == format).map(|(_, check)| *check)
}

/// Returns whether a string has a format. Unknown formats always pass.
pub(super) fn is_valid(text: &str, format: &str) -> bool {
    check(format).is_none_or(|check| check(text))
}

/// Returns whether a format means anything for a schema's `type`.
pub(super) fn is_recognized(format: &str, json_type: &str) -> bool {
    match json_type {
        "" | "string" => check(format).is_some(),
        "integer" => ["int32", "int64"].contains(&format),
        "number" => ["float", "double"].contains(&format),
        _ => false,
    }
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns whether the text equals the pattern, in which `0` stands for any digit.
fn has_layout(text: &str, pattern: &str) -> bool {
    let fits = |(byte, expected): (u8, u8)| if expected == b'0' { byte.is_ascii_digit() } else { byte == expected };
    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(fits)
}

fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    let is_padded = !text.is_empty() && text.len().is_multiple_of(4) && text.len() - digits.len() <= 2;
    is_padded && digits.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(&byte))
}

/// Allows leading zeros.
fn is_ipv4(text: &str) -> bool {
    text.split('.').count() == 4 && text.split('.').all(|part| is_digits(part) && part.parse::<u8>().is_ok())
}

fn is_ipv6(text: &str) -> bool {
    text.parse::<Ipv6Addr>().is_ok()
}

fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/').filter(|(_, bits)| is_digits(bits)) else { return false };
    bits.parse::<u8>().is_ok_and(|bits| (bits <= 32 && is_ipv4(address)) || (bits <= 128 && is_ipv6(address)))
}

/// Accepts addresses of 6, 8 and 20 bytes.
fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4), (' ', text.len())].into_iter().any(|(separator, width)| {
        let groups = || text.split(separator);
        groups().all(|group| group.len() == width && is_hex(group))
            && [12, 16, 40].contains(&(groups().count() * width))
    })
}

fn is_date(text: &str) -> bool {
    has_layout(text, "0000-00-00") && text.parse::<jiff::civil::Date>().is_ok()
}

/// Accepts a date, `T`, a time with an optional fraction, and a zone: `2006-01-02T15:04:05.5+07:00`.
fn is_date_time(text: &str) -> bool {
    let Some((date, rest)) = text.split_once(['T', 't']) else { return false };
    let Some((time, rest)) = rest.split_at_checked(8).filter(|(time, _)| has_layout(time, "00:00:00")) else {
        return false;
    };
    let (fraction, zone) = rest.split_at(rest.rfind(['Z', 'z', '+', '-']).unwrap_or_default());

    is_date(date)
        && time.split(':').zip(["23", "59", "59"]).all(|(part, most)| part <= most)
        && (fraction.is_empty() || fraction.get(1..).is_some_and(is_digits))
        && ["Z", "z", "+00:00", "-00:00"].iter().any(|layout| has_layout(zone, layout))
}

/// Accepts zero, and any text in which a number is followed by a unit: `1.5h`, `3 days`.
fn is_duration(text: &str) -> bool {
    const UNITS: &[&str] = &["ns", "us", "µs", "μs", "ms", "s", "m", "h", "hr", "d", "w", "wk"];
    const PREFIXES: &[&str] = &["nano", "micro", "milli", "sec", "min", "hour", "day", "week"];
    let starts_with_unit = |rest: &str| {
        let rest = rest.strip_prefix('.').unwrap_or(rest).trim_start();
        let word = rest.split(|c: char| !c.is_alphabetic()).next().unwrap_or_default().to_lowercase();
        UNITS.contains(&word.as_str()) || PREFIXES.iter().any(|prefix| word.starts_with(prefix))
    };

    ["0", "+0", "-0"].contains(&text) || text.split(|c: char| c.is_ascii_digit()).skip(1).any(starts_with_unit)
}

/// Accepts a name that ends in an alphabetic top-level domain, or one label whose only hyphen is its second character.
fn is_hostname(text: &str) -> bool {
    let is_letter = |c: char| c.is_alphanumeric() || "$+<=>^`|~".contains(c);
    let is_label = |label: &str| {
        label.len() <= 63 && label.starts_with(is_letter) && label.chars().all(|c| is_letter(c) || c == '-')
    };

    let Some((labels, domain)) = text.rsplit_once('.') else {
        return is_label(text) && text.chars().skip(2).all(is_letter);
    };

    text.len() <= 255
        && labels.split('.').all(|label| is_label(label) && label.ends_with(is_letter))
        && (2..=63).contains(&domain.len())
        && domain.chars().all(char::is_alphabetic)
}

/// Accepts what an HTTP request line can name: an absolute URI, an absolute path or `*`.
fn is_uri(text: &str) -> bool {
    let has_scheme = text.split_once(':').is_some_and(|(scheme, rest)| {
        let authority = rest.strip_prefix("//").and_then(|rest| rest.split(['/', '?']).next()).unwrap_or_default();
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
            && !authority.contains([' ', '{', '}', '\\', '^', '`', '|'])
    });
    (text == "*" || text.starts_with('/') || has_scheme) && !text.contains(|c: char| c.is_ascii_control())
}

/// Accepts a number of a known issuer and length that passes the Luhn check. Other characters are ignored.
fn is_card_number(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let is_issued = matches!(
        (digits.len(), digits.as_slice()),
        (13 | 16, [4, ..])
            | (14, [3, 0, 0..=5, ..] | [3, 6 | 8, ..])
            | (15, [3, 4 | 7, ..] | [2, 1, 3, 1, ..] | [1, 8, 0, 0, ..])
            | (16, [5, 1..=5, ..] | [6, 0, 1, 1, ..] | [3 | 6, 5, ..])
    );

    let weighted = || digits.iter().rev().zip([1, 2].into_iter().cycle()).map(|(digit, weight)| digit * weight);
    is_issued && weighted().map(|value| value / 10 + value % 10).sum::<u32>().is_multiple_of(10)
}

/// Removes the spaces and hyphens between the groups of an ISBN.
fn ungrouped(text: &str) -> String {
    text.replace(|c: char| c == '-' || c.is_ascii_whitespace(), "")
}

/// Accepts ten digits, of which the last may be `X` for 10, whose sum weighted by position is a multiple of 11.
fn is_isbn10(text: &str) -> bool {
    let isbn = ungrouped(text);
    let weighted = isbn.chars().zip(1..).map(|(c, weight)| c.to_digit(10).unwrap_or(10) * weight);
    ["0000000000", "000000000X"].iter().any(|layout| has_layout(&isbn, layout))
        && weighted.sum::<u32>().is_multiple_of(11)
}

fn is_isbn13(text: &str) -> bool {
    let isbn = ungrouped(text);
    let weighted = isbn.chars().filter_map(|c| c.to_digit(10)).zip([1, 3].into_iter().cycle());
    has_layout(&isbn, "0000000000000") && weighted.map(|(digit, weight)| digit * weight).sum::<u32>().is_multiple_of(10)
}

/// Accepts `rgb(0, 128, 255)`, without signs or leading zeros.
fn is_rgb_color(text: &str) -> bool {
    let is_channel = |part: &str| part.parse::<u8>().is_ok_and(|value| value.to_string() == part);
    let channels = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')')).unwrap_or_default();
    channels.split(',').count() == 3 && channels.split(',').map(str::trim_ascii).all(is_channel)
}

/// Returns a UUID's version digit, and whether it has the standard variant. Each hyphen is optional.
fn uuid_version(text: &str) -> Option<(u8, bool)> {
    let mut rest = text;
    let mut first_digits = [0; 5];
    for (index, length) in [8, 4, 4, 4, 12].into_iter().enumerate() {
        let unread = rest.strip_prefix('-').filter(|_| index > 0).unwrap_or(rest);
        let (group, after) = unread.split_at_checked(length).filter(|(group, _)| is_hex(group))?;
        rest = after;
        first_digits[index] = group.as_bytes()[0];
    }

    // The third group starts with the version, and the fourth with the variant.
    rest.is_empty().then(|| (first_digits[2], b"89abAB".contains(&first_digits[3])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats() {
        let cases: &[(&str, &[&str], &[&str])] = &[
            ("bsonobjectid", &["0123456789abcdefABCDEF01"], &["01"]),
            ("byte", &["YQ==", "YR==", "YWJj"], &["", "YQ", "Y===", "YW\nJj"]),
            (
                "cidr",
                &["192.0.2.0/24", "192.0.02.0/024", "2001:db8::/64"],
                &["192.0.2.0", "192.0.2.0/33", "192.0.2.0/+1"],
            ),
            (
                "creditcard",
                &["4111 1111 1111 1111", "3782-822463-10005", "30569309025904", "3530111333300000"],
                &["", "4111111111111112", "0000000000000000", "411111111111116"],
            ),
            ("date", &["2001-02-03"], &["20010203", "2001-02-30", "2001-02-03T04:05:06Z"]),
            (
                "date-time",
                &["2001-02-03T04:05:06Z", "2001-02-03t04:05:06,7z", "2001-02-03T04:05:06.7-99:00"],
                &["2001-02-03T04:05:06", "2001-02-03T24:05:06Z", "2001-02-03 04:05:06Z", "2001-02-03T04:05:0é"],
            ),
            ("duration", &["0", "1.5h", "1h30m", "3 days", "-5µs", "2W"], &["", "5", "h", "1y"]),
            ("email", &["a@example.com", "A <a@example.com>"], &["a", "a@"]),
            ("hexcolor", &["#abc", "aabbcc"], &["#abcd"]),
            (
                "hostname",
                &["a", "a-b", "A.Example.COM", "my-host.example.com", "bücher.example"],
                &["", "my-host", "192.0.2.1", "a_b.example.com", "example.com."],
            ),
            ("ipv4", &["192.0.2.1", "192.0.02.001", "::ffff:192.0.2.1"], &["192.0.2", "192.0.2.256", "::1"]),
            ("ipv6", &["::1"], &["192.0.2.1", "fe80::1%a"]),
            ("isbn", &["0-306-40615-2", "978 0306406157"], &["", "030640615"]),
            ("isbn10", &["080442957X"], &["0306406153", "080442957x", "9780306406157"]),
            ("isbn13", &["978-0-306-40615-7"], &["9780306406158", "0306406152"]),
            ("k8s-long-name", &["a.b"], &["A"]),
            ("k8s-short-name", &["a-b"], &["a.b"]),
            (
                "mac",
                &[
                    "00:00:5e:00:53:01",
                    "00-00-5E-00-53-01",
                    "0000.5e00.5301",
                    "02:00:5e:10:00:00:00:01",
                    "00005e005301",
                ],
                &["", "00:00:5e-00-53-01", "00:00"],
            ),
            ("rgbcolor", &["rgb(0,128, 255 )"], &["rgb(0,0)", "rgb(0,0,256)", "rgb(0,0,01)", "RGB(0,0,0)"]),
            ("ssn", &["000-12-3456", "000 12-3456"], &["000123456", "000-12-345"]),
            (
                "uri",
                &["https://example.com/a b", "/a", "mailto:a", "a:", "*"],
                &["", "example.com", "1a:b", "https://a b", "https://${HOST}/"],
            ),
            (
                "uuid",
                &["123e4567-e89b-42d3-a456-426614174000", "123e4567e89b-42d3a456426614174000"],
                &["123e4567", "123e4567-e89b-42d3-a456-4266141740000"],
            ),
            (
                "uuid4",
                &["123e4567-e89b-42d3-a456-426614174000"],
                &["123e4567-e89b-12d3-a456-126614174000", "123e4567-e89b-42d3-c456-426614174000"],
            ),
            ("unknown", &[""], &[]),
        ];
        for (format, valid, invalid) in cases {
            valid.iter().for_each(|text| assert!(is_valid(text, format), "{format} rejects {text:?}"));
            invalid.iter().for_each(|text| assert!(!is_valid(text, format), "{format} accepts {text:?}"));
        }
    }
}
