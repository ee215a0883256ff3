//! Tests of the order, the equality and the text of encoded keys.

use super::*;
use crate::python::codec::marshal::begin;

fn int(n: i32) -> Vec<u8> {
    [&[mark::INT][..], &n.to_le_bytes()].concat()
}
fn long(negative: bool, digits: &[u16]) -> Vec<u8> {
    let n = digits.len() as i32;
    let mut all = [&[mark::LONG][..], &if negative { -n } else { n }.to_le_bytes()].concat();
    digits.iter().for_each(|digit| all.extend_from_slice(&digit.to_le_bytes()));
    all
}
fn real(x: f64) -> Vec<u8> {
    [&[mark::FLOAT][..], &x.to_le_bytes()].concat()
}
fn text(kind: u8, bytes: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    begin(kind, bytes.len(), &mut all);
    [all, bytes.to_vec()].concat()
}
fn tuple(items: &[Vec<u8>]) -> Vec<u8> {
    let mut all = Vec::new();
    begin(mark::TUPLE, items.len(), &mut all);
    [all, items.concat()].concat()
}
fn encoded(key: &[u8]) -> (Vec<u8>, bool) {
    let mut out = Vec::new();
    let same = encode(key, &mut out).unwrap();
    (out, same)
}

#[test]
fn keys_sort_as_in_python() {
    let s = |bytes: &str| text(mark::STR, bytes.as_bytes());
    let keys = [
        vec![mark::NONE],
        real(f64::NEG_INFINITY),
        real(-1e300),
        long(true, &[0, 0, 0, 1]),
        int(-70_000),
        int(-256),
        int(-255),
        real(-1.5),
        int(-1),
        real(-0.75),
        real(-1e-300),
        int(0),
        real(1e-300),
        real(0.25),
        real(0.5),
        int(1),
        real(1.25),
        int(2),
        int(255),
        int(256),
        real(256.5),
        int(i32::MAX),
        long(false, &[0, 0, 2]),
        long(false, &[1, 0, 2]),
        real(1e300),
        real(f64::INFINITY),
        text(mark::BYTES, b"a"),
        s(""),
        s("a"),
        s("a\0"),
        s("ab"),
        s("b"),
        tuple(&[]),
        tuple(&[int(1)]),
        tuple(&[int(1), s("a")]),
        tuple(&[int(1), s("a\0")]),
        tuple(&[int(1), s("ab")]),
        tuple(&[int(2)]),
        tuple(&[tuple(&[s("z")]), int(1)]),
    ];
    let all: Vec<Vec<u8>> = keys.iter().map(|key| encoded(key).0).collect();
    for (i, pair) in all.windows(2).enumerate() {
        assert!(pair[0] < pair[1], "{:?} before {:?}", keys[i], keys[i + 1]);
    }
    for (key, (bytes, same)) in keys.iter().map(|key| (key, encoded(key))) {
        let mut back = Vec::new();
        decode(&bytes, &mut back).unwrap();
        assert!(!same || back == *key, "{key:?} was decoded as {back:?}");
        // Among these keys, only whole floats fail to round-trip: they decode as integers.
        assert!(same || key[0] == mark::FLOAT, "{key:?}");
    }
}

#[test]
fn equal_numbers_are_one_key() {
    let same = |keys: &[Vec<u8>]| {
        let all: Vec<Vec<u8>> = keys.iter().map(|key| encoded(key).0).collect();
        assert!(all.windows(2).all(|pair| pair[0] == pair[1]), "{keys:?}: {all:?}");
    };
    same(&[int(1), real(1.0), vec![mark::TRUE], long(false, &[1])]);
    same(&[int(0), real(0.0), real(-0.0), vec![mark::FALSE]]);
    same(&[int(-70_000), real(-70_000.0), long(true, &[4464, 2])]);
    // 2 to the 70th.
    same(&[real(1_180_591_620_717_411_303_424.0), long(false, &[0, 0, 0, 0, 1 << 10])]);
    same(&[tuple(&[int(3)]), tuple(&[real(3.0)])]);
    assert!(!encoded(&tuple(&[real(3.0)])).1 && encoded(&tuple(&[int(3)])).1);
}

#[test]
fn keys_are_shown_as_in_the_output() {
    let s = |bytes: &str| text(mark::STR, bytes.as_bytes());
    for (key, expected) in [
        (vec![mark::NONE], "None"),
        (s("caf\u{e9} \"x\""), "caf\u{e9} \"x\""),
        (text(mark::BYTES, b"raw"), "raw"),
        (int(-70_000), "-70000"),
        (real(0.25), "0.25"),
        (real(f64::INFINITY), "inf"),
        (long(true, &[0, 0, 0, 0, 1 << 10]), "-1180591620717411303424"),
        (tuple(&[s("a \"b\""), int(1), tuple(&[]), vec![mark::NONE]]), "[\"a \\\"b\\\"\", 1, [], null]"),
    ] {
        assert_eq!(String::from_utf8_lossy(&written(&encoded(&key).0)), expected);
    }
    let large = written(&encoded(&long(false, &[0, 0, 0, 0, 0, 0, 0, 0, 0, 1])).0);
    assert_eq!(large, format!("0x80{}", "00".repeat(16)).into_bytes());
    assert_eq!(written(b"\x99"), b"\x99", "an invalid key is shown as its bytes");
}

#[test]
fn invalid_keys_are_rejected() {
    let mut out = Vec::new();
    assert_eq!(encode(&text(mark::DICT, b""), &mut out), None);
    assert_eq!(encode(b"i\0\0", &mut out), None);
    assert_eq!(encode(b"NN", &mut out), None);
    assert_eq!(encode(&b"(\x01\0\0\0".repeat(200), &mut out), None);
    for bytes in [&b""[..], b"\x20", b"\x20\x80\x01", b"\x50\x10", b"\x50\x40a", b"\x99"] {
        assert_eq!(decode(bytes, &mut out), None, "{bytes:?}");
    }
}

#[test]
fn cells_sort_as_their_keys_do() {
    let list = |items: &[i128]| Value::List(items.iter().copied().map(Value::Int).collect());
    let mut cells = vec![Value::Null, Value::Bool(true), Value::Decimal("1.10".into()), list(&[]), list(&[1, 2])];
    cells.extend([i128::MIN, -256, -255, -1, 0, 1, 255, 256, 1 << 70, i128::MAX].map(Value::Int));
    cells.extend([-0.0, 1.0, 1.1, 1e30, f64::NEG_INFINITY, f64::NAN].map(Value::Float));
    cells.extend([&b""[..], b"a", b"a\0", b"ab"].map(Value::text));
    cells.extend([-1, 0, 20_000].map(Value::Date));
    for nanos in [-1, 0, 1 << 60] {
        cells.extend([Value::DateTime(nanos), Value::Instant(nanos), Value::Duration(nanos)]);
    }

    // Another cell follows each, as in a key of two columns.
    let as_cells = |cell: &Value<'_>| {
        let mut bytes = Vec::new();
        encode_cell(cell, &mut bytes).unwrap();
        encode_cell(&Value::Duration(0), &mut bytes).unwrap();
        bytes
    };
    let as_key = |cell: &Value<'_>| {
        let mut key = Vec::new();
        tags::write(&Value::Tuple(vec![cell.clone()]), mark::TUPLE, &mut key);
        encoded(&key).0
    };
    for a in &cells {
        for b in &cells {
            assert_eq!(as_cells(a).cmp(&as_cells(b)), as_key(a).cmp(&as_key(b)), "{a:?} {b:?}");
        }
    }
}
