//! Text files as people save them: the one place where a file that somebody wrote becomes text.
//!
//! Editors put a byte order mark in front, save in UTF-16, and end lines with CR alone. All of that gives what the
//! plain file gives.

use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// Timeout for reading a pipe, which may have no writer.
const PIPE_TIMEOUT: Duration = Duration::from_secs(5);

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

/// The bytes of a file as UTF-8 with lines that end in LF or CR LF. Bytes that are no UTF-8 stay as they are: what they
/// mean is up to whoever reads the text.
///
/// # Errors
/// [`ErrorKind::InvalidData`] with a clause that says what is wrong, if a file in UTF-16 is damaged.
pub fn decode(bytes: Vec<u8>) -> io::Result<Vec<u8>> {
    let text = match bytes.as_slice() {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(wrong("UTF-32 is not supported; save the file as UTF-8"));
        }
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        // Without a mark: the first character is one of ASCII, and no text has a zero byte.
        [first, 0, ..] if *first != 0 => utf16(&bytes, u16::from_le_bytes)?,
        [0, second, ..] if *second != 0 => utf16(&bytes, u16::from_be_bytes)?,
        _ if bytes.starts_with(UTF8_MARK) => bytes.get(UTF8_MARK.len()..).unwrap_or_default().to_vec(),
        _ => bytes,
    };
    Ok(with_line_feeds(text))
}

fn wrong(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what.to_owned())
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> io::Result<Vec<u8>> {
    let damaged = || wrong("invalid UTF-16; save the file as UTF-8");
    let (pairs, []) = bytes.as_chunks() else { return Err(damaged()) };
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    String::from_utf16(&units).map(String::into_bytes).map_err(|_| damaged())
}

/// CR alone becomes LF.
fn with_line_feeds(mut text: Vec<u8>) -> Vec<u8> {
    let mut at = 0;
    while let Some(found) = text.get(at..).and_then(|rest| rest.iter().position(|byte| *byte == b'\r')) {
        at += found + 1;
        if text.get(at) != Some(&b'\n')
            && let Some(byte) = text.get_mut(at - 1)
        {
            *byte = b'\n';
        }
    }
    text
}

/// Up to `bytes_max` and one more of the bytes of a file. A pipe is read as well, if somebody writes to it.
///
/// # Errors
/// Whatever opening and reading give; [`ErrorKind::TimedOut`] for a silent pipe.
pub fn bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    bytes_within(path, bytes_max, PIPE_TIMEOUT)
}

fn bytes_within(path: &Path, bytes_max: u64, timeout: Duration) -> io::Result<Vec<u8>> {
    let metadata = std::fs::metadata(path)?;
    if metadata.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    if metadata.is_file() {
        return read(path, bytes_max, metadata.len());
    }
    // Opening a pipe waits for the other end. The thread is left behind where that does not come.
    let (sender, answer) = mpsc::sync_channel(1);
    let pipe = path.to_owned();
    std::thread::Builder::new().spawn(move || {
        // This fails if the caller has given up.
        let _ = sender.send(read(&pipe, bytes_max, 0));
    })?;
    answer.recv_timeout(timeout).unwrap_or_else(|_| {
        Err(io::Error::new(ErrorKind::TimedOut, "timed out waiting for a process to write to the pipe"))
    })
}

fn read(path: &Path, bytes_max: u64, expected: u64) -> io::Result<Vec<u8>> {
    let limit = bytes_max.saturating_add(1);
    // One byte more than the file has, so that its end is seen without growing.
    let mut bytes = Vec::with_capacity(usize::try_from(expected.min(limit)).unwrap_or(0) + 1);
    std::fs::File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The text of a file of settings.
///
/// # Errors
/// As [`bytes`] and [`decode`]; [`ErrorKind::FileTooLarge`] above `bytes_max`, [`ErrorKind::InvalidData`] for what is
/// no UTF-8.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    let bytes = bytes(path, bytes_max)?;
    if bytes.len() as u64 > bytes_max {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("file is larger than {bytes_max} bytes"),
        ));
    }
    utf8(bytes)
}

/// As [`decode`], for what has to be UTF-8.
///
/// # Errors
/// [`ErrorKind::InvalidData`] with a clause that names the line.
pub fn utf8(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(decode(bytes)?).map_err(|error| {
        let before = error.as_bytes().get(..error.utf8_error().valid_up_to()).unwrap_or_default();
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        wrong(&format!("invalid UTF-8 (line {line}); save the file as UTF-8"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "# ä\nresource r0 { }\n\nx\n";

    fn utf16_bytes(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_form_of_a_file_gives_its_text() {
        let forms = [
            PLAIN.as_bytes().to_vec(),
            [UTF8_MARK, PLAIN.as_bytes()].concat(),
            PLAIN.replace('\n', "\r").into_bytes(),
            utf16_bytes(&format!("\u{feff}{PLAIN}"), u16::to_le_bytes),
            utf16_bytes(&format!("\u{feff}{PLAIN}"), u16::to_be_bytes),
            utf16_bytes(PLAIN, u16::to_le_bytes),
            utf16_bytes(PLAIN, u16::to_be_bytes),
        ];
        for form in forms {
            assert_eq!(decode(form.clone()).unwrap(), PLAIN.as_bytes(), "{form:?}");
        }
        let dos = PLAIN.replace('\n', "\r\n").into_bytes();
        assert_eq!(decode(dos.clone()).unwrap(), dos, "the languages take CR LF");
        assert_eq!(decode(b"caf\xe9".to_vec()).unwrap(), b"caf\xe9");
        assert_eq!(decode(Vec::new()).unwrap(), b"");
    }

    #[test]
    fn a_pipe_is_read_if_somebody_writes_to_it() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = |name: &str| {
            let path = dir.path().join(name);
            assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
            path
        };
        let silent = bytes_within(&pipe("silent"), 100, Duration::from_millis(20)).unwrap_err();
        assert_eq!(silent.kind(), ErrorKind::TimedOut, "{silent}");
        let spoken = pipe("spoken");
        let writer = spoken.clone();
        let writing = std::thread::spawn(move || std::fs::write(writer, "resource"));
        assert_eq!(bytes_within(&spoken, 100, Duration::from_secs(20)).unwrap(), b"resource");
        writing.join().unwrap().unwrap();
    }

    #[test]
    fn a_damaged_file_is_named_so() {
        for bad in [&b"\xff\xfea"[..], b"\xff\xfe\x00\xd8", b"\xff\xfe\x00\x00a\x00\x00\x00"] {
            let error = decode(bad.to_vec()).unwrap_err();
            assert!(error.to_string().contains("save the file as UTF-8"), "{error}");
        }
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("x");
        std::fs::write(&file, b"a\nb\xe9\n").unwrap();
        assert!(read_text(&file, 100).unwrap_err().to_string().contains("line 2"));
        assert_eq!(read_text(&file, 3).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_text(dir.path(), 3).unwrap_err().kind(), ErrorKind::IsADirectory);
    }
}
