//! Parses sizes that users type, in the syntax of Kubernetes quantities.
//!
//! A size means the same on the command line, in a StorageClass and in a claim: `10Gi` is
//! 10 × 2^30 bytes and `10G` is 10 × 10^9 bytes. The spellings `KiB` to `EiB` are accepted too,
//! because Holdfast prints sizes that way.

use thiserror::Error;

/// Why [`parse_size`] rejected a text. Each variant holds the text, cut to 64 characters.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ParseSizeError {
    /// The text is not a non-negative number followed by a known suffix.
    #[error(
        "{0:?} is not a size; accepted: a number of bytes, optionally with a binary suffix \
         (Ki, Mi, Gi, Ti) or a decimal one (k, M, G, T), such as 10Gi, 1.5Gi or 500M"
    )]
    Syntax(String),
    /// The size does not fit in 64 bits, or has too many digits.
    #[error("{0:?} is too large or has too many digits; accepted: less than 16Ei")]
    OutOfRange(String),
}

/// Parses a size such as `10Gi`, `1.5Gi`, `512 MiB`, `10G`, `1e9` or `4096` into bytes.
///
/// A fraction of a byte is rounded up, as in Kubernetes. Unlike Kubernetes, this rejects the
/// suffix `m` (thousandths), which in a size is always a typo for `M` or `Mi`.
///
/// ```
/// assert_eq!(types::parse_size("1.5Ki"), Ok(1536));
/// assert_eq!(types::parse_size("10G"), Ok(10_000_000_000));
/// ```
///
/// # Errors
/// [`ParseSizeError`], whose message lists what is accepted.
pub fn parse_size(text: &str) -> Result<u64, ParseSizeError> {
    let quoted = || text.chars().take(64).collect();
    let syntax = || ParseSizeError::Syntax(quoted());
    let trimmed = text.trim();
    let end = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let (number, suffix) = trimmed.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = [whole, fraction].concat();
    if digits.is_empty() || fraction.contains('.') {
        return Err(syntax());
    }
    let (base, exponent) = multiplier(suffix.trim_start()).ok_or_else(syntax)?;
    let bytes = || {
        let scaled = digits.parse::<u128>().ok()?.checked_mul(base.checked_pow(exponent)?)?;
        let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        u64::try_from(scaled.div_ceil(divisor)).ok()
    };
    bytes().ok_or_else(|| ParseSizeError::OutOfRange(quoted()))
}

/// The factor that `suffix` stands for, as base and exponent.
fn multiplier(suffix: &str) -> Option<(u128, u32)> {
    const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
    const DECIMAL: [&str; 7] = ["", "k", "M", "G", "T", "P", "E"];
    let power = |names: [&'static str; 7], name: &str| {
        (0..).zip(names).find(move |(_, known)| *known == name)
    };
    if let Some((power, _)) = power(BINARY, suffix.strip_suffix('B').unwrap_or(suffix)) {
        return Some((1024, power));
    }
    if let Some((power, _)) = power(DECIMAL, suffix) {
        return Some((1000, power));
    }
    Some((10, suffix.strip_prefix(['e', 'E'])?.parse().ok()?))
}

/// Formats bytes with a binary unit, such as `1.5 GiB`.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    for (unit, shift) in UNITS {
        if bytes >= 1 << shift {
            let value = bytes as f64 / (1_u64 << shift) as f64;
            let digits = usize::from(value.fract() > 0.05 && value < 100.0);
            return format!("{value:.digits$} {unit}");
        }
    }
    format!("{bytes} B")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_the_value_that_kubernetes_gives_them() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("17 B", 17),
            ("512Mi", 512 << 20),
            ("512 MiB", 512 << 20),
            ("10Gi", 10 << 30),
            ("10GiB", 10 << 30),
            ("1.5Gi", 3 << 29),
            (".5Ki", 512),
            ("0.1Ki", 103),
            ("2k", 2000),
            ("10G", 10_000_000_000),
            ("1e9", 1_000_000_000),
            ("2.5E3", 2500),
            ("1E", 1_000_000_000_000_000_000),
            ("15Ei", 15 << 60),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_and_ambiguous_sizes_are_rejected() {
        for text in ["", ".", "Gi", "-1", "1.2.3", "1g", "1K", "100m", "10GB", "1e", "1e-3", "1 2"]
        {
            assert_eq!(parse_size(text), Err(ParseSizeError::Syntax(text.into())));
        }
    }

    #[test]
    fn sizes_beyond_64_bits_are_rejected() {
        for text in ["16Ei", "18446744073709551616", "99999999999TiB", "1e99"] {
            assert_eq!(parse_size(text), Err(ParseSizeError::OutOfRange(text.into())));
        }
    }
}
