//! Reads text files, and handles byte order marks.

use std::path::Path;
use std::{fs, io};

pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    fs::read(path).and_then(strip_bom)
}

/// Strips a UTF-8 byte order mark, which parsers do not expect, and rejects UTF-16.
pub fn strip_bom(mut text: Vec<u8>) -> io::Result<Vec<u8>> {
    match text[..] {
        [0xff, 0xfe, _, 0, ..] | [0xfe, 0xff, 0, ..] => {
            return Err(io::Error::other("the text is UTF-16; save it as UTF-8"));
        }
        [0xef, 0xbb, 0xbf, ..] => drop(text.drain(..3)),
        _ => {}
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    /// The certificate tests cover real byte order marks.
    #[test]
    fn binary_data_is_not_mistaken_for_utf_16() {
        assert_eq!(super::strip_bom(b"\xff\xfe\xff\xff".to_vec()).unwrap(), b"\xff\xfe\xff\xff");
        assert!(super::strip_bom(b"\xfe\xff\0{".to_vec()).is_err());
    }
}
