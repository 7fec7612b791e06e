//! Reads files that an editor may have saved with a byte order mark, which parsers do not expect.

use std::path::Path;
use std::{fs, io};

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Reads a file whose parser works on bytes, or tolerates comments in another encoding.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path).map(strip_bom)
}

/// Reads a file that has to be UTF-8 throughout. The error for any other file names that encoding.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(fs::read_to_string(path)?.trim_start_matches(BYTE_ORDER_MARK).to_owned())
}

pub fn strip_bom(mut text: Vec<u8>) -> Vec<u8> {
    if text.starts_with(BYTE_ORDER_MARK.as_bytes()) {
        text.drain(..BYTE_ORDER_MARK.len());
    }
    text
}

#[cfg(test)]
mod tests {
    use std::{env, process};

    use super::*;

    #[test]
    fn text_may_have_a_byte_order_mark_but_must_be_utf_8() {
        let path = env::temp_dir().join(format!("onceflight-text-{}", process::id()));
        let text = "\u{feff}sqlite:keys.db";
        fs::write(&path, text).unwrap();
        assert_eq!(read_to_string(&path).unwrap(), "sqlite:keys.db");

        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&path, wide).unwrap();
        let error = read_to_string(&path).unwrap_err().to_string();
        fs::remove_file(path).unwrap();
        assert!(error.contains("UTF-8"), "{error}");
    }
}
