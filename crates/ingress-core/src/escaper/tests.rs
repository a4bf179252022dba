//! Tests that targets are escaped, and nothing else, however the stream is split.

use super::*;

const RAW: &str = "GET /?\" HTTP/1.1\r\nif-match: \"a\"\r\n\r\n";
const ESCAPED: &str = "GET /?%22 HTTP/1.1\r\nif-match: \"a\"\r\n\r\n";

fn assert_output(input: &[u8], expected: &[u8]) {
    for size in [1, 2, 7, 50, usize::MAX] {
        let mut escaper = TargetEscaper::default();
        let output: Vec<u8> = input.chunks(size).flat_map(|read| escaper.feed(read).unwrap_or(read.to_vec())).collect();
        assert_eq!(output.escape_ascii().to_string(), expected.escape_ascii().to_string(), "reads of {size}");
    }
}

#[test]
fn exactly_the_rejected_characters_are_escaped() {
    for byte in (b'!'..=b'~').chain(0x80..=0xff) {
        for target in [vec![b'/', byte], vec![b'/', b'?', byte]] {
            let escaped = escape(&target);
            assert_eq!(escaped.is_some(), http::Uri::try_from(&target[..]).is_err(), "{target:?}");
            assert!(http::Uri::try_from(escaped.unwrap_or(target)).is_ok());
        }
    }
}

#[test]
fn a_body_that_looks_like_a_request_is_unchanged() {
    let length = RAW.len();
    for (headers_and_body, next_request) in [
        ("\r\n".to_owned(), ESCAPED),
        (format!("Content-Length: {length}\n\n{RAW}\r\n"), ESCAPED),
        (format!("Transfer-Encoding: Chunked\r\n\r\n{length:x}\r\n{RAW}\r\n0\r\n\r\n"), ESCAPED),
        (format!("transfer-encoding: chunked\r\n\r\n{length:x};a\r\n"), RAW),
        ("transfer-encoding: chunked\r\ncontent-length: 0\r\n\r\n".to_owned(), RAW),
        ("transfer-encoding: gzip, chunked\r\n\r\n".to_owned(), RAW),
        ("upgrade: websocket\r\n\r\n".to_owned(), RAW),
        (format!("cookie: {}\r\n\r\n", "a".repeat(HELD_BYTES_MAX)), RAW),
    ] {
        let first = format!("PUT / HTTP/1.1\r\n{headers_and_body}");
        assert_output(format!("{first}{RAW}").as_bytes(), format!("{first}{next_request}").as_bytes());
    }
}

#[test]
fn an_http2_path_is_escaped_unless_it_is_indexed() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;

    let stream = |kind: u8, path: &[u8]| {
        let block = [b"\x82\x41\x01a", path, b"\x87"].concat();
        [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0, 0, block.len() as u8, kind, 5, 0, 0, 0, 1], &block].concat()
    };
    let long = [&b"\x04\x33/"[..], &[b'<'; 50]].concat();
    let long_escaped = [&b"\x04\x7f\x18/"[..], &b"%3C".repeat(50)].concat();

    for (kind, path, expected) in [
        (HEADERS, &b"\x04\x03/?\""[..], &b"\x04\x05/?%22"[..]),
        (HEADERS, b"\x04\x84\x63\xfc\xfe\x7f", b"\x04\x05/?%22"),
        (HEADERS, b"\x00\x05:path\x02/<", b"\x00\x05:path\x04/%3C"),
        (
            HEADERS,
            b"\x04\x93\x63\xfc\xfe\x7f\xff\x8f\xff\xfb\xbf\xff\xc3\xff\xfb\x7f\xff\x9f\xff\xfb\xff",
            "\x04\x0b/?%22é\\€".as_bytes(),
        ),
        (HEADERS, &long, &long_escaped),
        (HEADERS, b"\x44\x03/?\"", b"\x44\x03/?\""),
        (DATA, b"\x04\x03/?\"", b"\x04\x03/?\""),
    ] {
        assert_output(&stream(kind, path), &stream(kind, expected));
    }
}
