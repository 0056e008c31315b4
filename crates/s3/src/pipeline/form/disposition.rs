//! The parameters of a form field's `Content-Disposition`. Their names ignore case (RFC 2183), unlike in multer.

/// The first value of the parameter `wanted`, if it is UTF-8.
pub(super) fn parameter(mut header: &[u8], wanted: &str) -> Option<String> {
    loop {
        let equals = header.iter().position(|&byte| byte == b'=')?;
        let name = header[..equals].trim_ascii_end().rsplit(is_separator).next()?;
        let (value, rest) = split_value(header[equals + 1..].trim_ascii_start())?;
        if name.eq_ignore_ascii_case(wanted.as_bytes()) {
            return Some(std::str::from_utf8(value).ok()?.replace("\\\"", "\""));
        }
        header = rest;
    }
}

/// A backslash escapes only a quotation mark, because browsers do not escape those in Windows paths.
fn split_value(text: &[u8]) -> Option<(&[u8], &[u8])> {
    if !text.starts_with(b"\"") {
        return Some(text.split_at(text.iter().position(is_separator).unwrap_or(text.len())));
    }
    let end = 1 + text.windows(2).position(|pair| pair[0] != b'\\' && pair[1] == b'"')?;
    Some((&text[1..end], &text[end + 1..]))
}

fn is_separator(byte: &u8) -> bool {
    *byte == b';' || byte.is_ascii_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_found_in_any_case_and_order() {
        for (header, expected) in [
            (r#"form-data; Name="file""#, Some("file")),
            ("Form-Data;FileName=a;NAME = file ;b=c", Some("file")),
            (r#"form-data; filename="my name; name=key"; name="file""#, Some("file")),
            (r#"form-data; filename=""; name="C:\ä \"b\"""#, Some(r#"C:\ä "b""#)),
            (r#"form-data; filename="file""#, None),
            (r#"form-data; name="file"#, None),
        ] {
            assert_eq!(parameter(header.as_bytes(), "name").as_deref(), expected, "{header}");
        }
    }
}
