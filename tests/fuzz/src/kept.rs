//! The saved corpus: inputs that reach code which no valid input reaches. `scripts/fuzz` writes it.
//!
//! Each target has a file `corpus/NAME` with one input per line, in hex. A word such as `00*4096`
//! is a repeated byte.

use std::path::PathBuf;

/// The minimum length of a run that is written as a repetition.
const RUN: usize = 8;

/// The path of a target's corpus file.
pub fn path(name: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "corpus", &name.replace(' ', "-")].iter().collect()
}

/// The saved inputs of a target; empty if it has no corpus file yet.
///
/// # Panics
/// If the file exists but cannot be read or parsed.
pub fn read(name: &str) -> Vec<Vec<u8>> {
    let path = path(name);
    if !path.exists() {
        return Vec::new();
    }
    let text = std::fs::read_to_string(&path).expect("the corpus file is readable");
    let parse = |(line, number)| {
        parse(line).unwrap_or_else(|| panic!("{}:{number}: not an input", path.display()))
    };
    text.lines().zip(1..).map(parse).collect()
}

/// Decodes one line.
fn parse(line: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for word in line.split_whitespace() {
        let (digits, times) = match word.split_once('*') {
            Some((digits, times)) => (digits, times.parse().ok()?),
            None => (word, 1),
        };
        let pairs = digits.as_bytes().chunks(2).map(|pair| {
            let pair = str::from_utf8(pair).ok().filter(|pair| pair.len() == 2)?;
            u8::from_str_radix(pair, 16).ok()
        });
        bytes.extend(pairs.collect::<Option<Vec<u8>>>()?.repeat(times));
    }
    Some(bytes)
}

/// Encodes an input as one line.
pub fn line(bytes: &[u8]) -> String {
    let mut line = String::new();
    for run in bytes.chunk_by(|one, next| one == next) {
        if run.len() >= RUN {
            line += &format!(" {:02x}*{} ", run[0], run.len());
        } else {
            line += &crate::hex(run);
        }
    }
    line.trim().replace("  ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_as_it_was_written() {
        for (bytes, text) in [
            (vec![], ""),
            (vec![0; 8], "00*8"),
            (vec![7; 7], "07070707070707"),
            ([vec![1, 2], vec![0; 4096], vec![9; 8], vec![3]].concat(), "0102 00*4096 09*8 03"),
        ] {
            assert_eq!(line(&bytes), text);
            assert_eq!(parse(text), Some(bytes));
        }
        for text in ["0", "012", "0g", "00*", "00*x", "é"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
