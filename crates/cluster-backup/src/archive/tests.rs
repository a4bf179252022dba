//! Tests of the backup format with intact and corrupted input.

use super::*;

fn header() -> Header {
    Header {
        cluster: "c1".into(),
        node: "n1".into(),
        release: "0.1.0".into(),
        created: 7,
        revision: 9,
        feature_level: 1,
        cluster_key: [3; 32],
    }
}

fn archive(chunks: &[&[u8]]) -> Vec<u8> {
    let chunks = chunks.iter().map(|chunk| Ok(chunk.to_vec()));
    write(&header(), chunks).map(Result::unwrap).collect::<Vec<_>>().concat()
}

fn unpack(bytes: &[u8]) -> Result<(Header, Vec<Vec<u8>>), ArchiveError> {
    let mut chunks = Vec::new();
    let header = read(bytes, |chunk| {
        chunks.push(chunk.to_vec());
        Ok(())
    })?;
    Ok((header, chunks))
}

#[test]
fn round_trips() {
    let rows: [&[&[u8]]; 3] = [&[], &[b"one"], &[b"one", b"two"]];
    for chunks in rows {
        let (read, found) = unpack(&archive(chunks)).unwrap();
        assert_eq!((read, found), (header(), chunks.iter().map(|chunk| chunk.to_vec()).collect()));
    }
}

#[test]
fn detects_every_bit_flip_and_truncation() {
    let whole = archive(&[b"one", b"two"]);
    for offset in 0..whole.len() {
        for bit in 0..8 {
            let mut changed = whole.clone();
            changed[offset] ^= 1 << bit;
            assert!(unpack(&changed).is_err(), "bit {bit} of byte {offset}");
        }
        let cut = unpack(&whole[..offset]).unwrap_err();
        assert!(matches!(cut, ArchiveError::Truncated(at) if at == offset as u64), "cut at {offset}: {cut}");
    }
}

#[test]
fn errors_suggest_a_fix() {
    let whole = archive(&[b"one"]);
    let newer = [&whole[..8], &[2, 0, 0, 0], &whole[12..]].concat();
    let longer = [&whole[..], b"x"].concat();
    let rows: [(&[u8], &str); 4] = [
        (b"apiVersion: v1\nkind: List", "specify a file written by `mesh backup`"),
        (&newer, "format version 2, but this release reads up to 1: restore it with the release that wrote it"),
        (&longer, "trailing data after the checksum"),
        (&whole[..whole.len() - 1], "truncated after"),
    ];
    for (bytes, part) in rows {
        let message = unpack(bytes).unwrap_err().to_string();
        assert!(message.contains(part), "{message}");
    }
    let refused = read(whole.as_slice(), |_| Err("no such chunk".into())).unwrap_err().to_string();
    assert!(refused.contains("corrupted before byte") && refused.contains("no such chunk"), "{refused}");
}

#[test]
fn debug_output_omits_cluster_key() {
    assert!(!format!("{:?}", header()).contains("key"));
}

#[test]
fn reads_first_release_sample() {
    let sample: Vec<u8> = SAMPLE.split_whitespace().flat_map(|line| line.as_bytes().chunks(2)).map(byte).collect();
    assert_eq!(unpack(&sample).unwrap(), (header(), vec![b"one".to_vec()]));
}

fn byte(digits: &[u8]) -> u8 {
    u8::from_str_radix(std::str::from_utf8(digits).unwrap(), 16).unwrap()
}

/// A backup from the first release, with one unknown header field.
const SAMPLE: &str = "
6d6573686261636b01000000b40000007b22636c7573746572223a226331222c226e6f6465223a226e31222c2272656c65617365223a2230
2e312e30222c2263726561746564223a372c227265766973696f6e223a392c22666561747572654c6576656c223a312c22636c7573746572
4b6579223a5b332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c332c
332c332c332c332c332c332c335d2c226c61746572223a747275657d030000006f6e650000000070a04251653bd2a383fbfb0eab2193da83
e33c67f62e397c0afb6cd359e6a583
";
