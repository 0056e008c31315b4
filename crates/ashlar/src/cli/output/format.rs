//! Formats tables, JSON, sizes and durations.

use anyhow::{Result, anyhow};
use ashlar_api::ApiError;
use serde::Serialize;

pub(crate) fn as_json<T: Serialize + ?Sized>(lines: &T) -> Result<String> {
    Ok(format!("{}\n", serde_json::to_string_pretty(lines)?))
}

/// Escapes the characters that a terminal would interpret.
pub(crate) fn printable(text: &str) -> String {
    let escape = |letter: char| match letter {
        '"' | '\'' | '\\' => letter.to_string(),
        _ => letter.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
}

/// Escapes an error whose message may quote another server.
pub(crate) fn escaped(error: ApiError) -> anyhow::Error {
    anyhow!(ApiError { message: printable(&error.message), ..error })
}

/// A size in binary units, with one decimal.
pub(crate) fn bytes(count: u64) -> String {
    bytesize::ByteSize(count).display().iec().to_string()
}

/// A length of time in the unit that people would choose.
pub(crate) fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds.div_ceil(60)),
        7200..172_800 => format!("{} h", seconds.div_ceil(3600)),
        _ => format!("{} days", seconds.div_ceil(86_400)),
    }
}

/// Columns as wide as their widest text, two spaces apart.
pub(crate) fn table(heads: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let mut lines = vec![heads.iter().map(|head| (*head).to_owned()).collect::<Vec<_>>()];
    lines.extend(rows);
    let width = |column: usize| {
        lines.iter().filter_map(|line| line.get(column)).map(|text| text.chars().count()).max()
    };
    let widths: Vec<usize> = (0..heads.len()).map(|at| width(at).unwrap_or(0)).collect();
    let mut text = String::new();
    for line in &lines {
        let cells = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_have_at_most_four_digits_before_the_point() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1023), "1023 B");
        assert_eq!(bytes(1024), "1.0 KiB");
        assert_eq!(bytes(1536 << 20), "1.5 GiB");
        assert_eq!(bytes(u64::MAX), "16.0 EiB");
    }

    #[test]
    fn a_length_of_time_has_one_unit_and_is_not_said_too_short() {
        assert_eq!([span(90), span(5400), span(7200)], ["90 s", "90 min", "2 h"]);
        assert_eq!([span(121), span(172_801)], ["3 min", "3 days"]);
    }

    #[test]
    fn columns_are_aligned_and_lines_end_without_blanks() {
        let rows = vec![
            vec!["a".to_owned(), "long text".to_owned()],
            vec!["bcd".to_owned(), "x".to_owned()],
        ];
        let text = table(&["ONE", "TWO"], rows.into_iter());
        assert_eq!(text, "ONE  TWO\na    long text\nbcd  x\n");
    }
}
