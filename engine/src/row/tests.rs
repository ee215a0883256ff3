//! Tests of rows in their stored form, as text and as Parquet. `tests/it/code/tables` checks the output with
//! third-party readers.

use proptest::collection::vec;
use proptest::prelude::*;

use super::schema::Fields;
use super::*;

fn values() -> impl Strategy<Value = Value<'static>> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<i128>().prop_map(Value::Int),
        (-1e300..1e300).prop_map(Value::Float),
        "-?[1-9]{1,9}\\.[0-9]{1,9}".prop_map(|digits| Value::Decimal(digits.into())),
        ".{0,5}".prop_map(|text| Value::Text(text.into_bytes().into())),
        vec(any::<u8>(), 0..5).prop_map(|raw| Value::Bytes(raw.into())),
        any::<u128>().prop_map(Value::Uuid),
        (-700_000..2_900_000).prop_map(Value::Date),
        any::<i64>().prop_map(|nanos| Value::Instant(nanos.into())),
        any::<i64>().prop_map(|nanos| Value::instant(nanos.into(), super::Zone::named("Asia/Tokyo"))),
    ];
    leaf.prop_recursive(3, 20, 4, |inner| {
        let field = ("[a-c]".prop_map(|name| name.into_bytes().into()), inner.clone());
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::List),
            vec(inner, 0..4).prop_map(Value::Tuple),
            vec(field, 0..4).prop_map(Value::Struct)
        ]
    })
}

fn row(value: Value<'static>) -> Value<'static> {
    Value::Struct(vec![(b"a".into(), value)])
}

proptest! {
    #[test]
    fn stored_values_are_read_back_and_cut_ones_are_rejected(value in values(), cut in 1..20usize) {
        let mut bytes = Vec::new();
        value.encode(&mut bytes);
        prop_assert_eq!(Value::decode(&bytes[..bytes.len().saturating_sub(cut)]), None);
        prop_assert_eq!(Value::decode(&bytes), Some(value));
    }

    #[test]
    fn all_values_give_valid_json(value in values()) {
        let mut json = Vec::new();
        value.json(&mut json).unwrap();
        prop_assert!(Value::of_json(&json).is_ok(), "{}", json.escape_ascii());
    }

    #[test]
    #[cfg(feature = "parquet")]
    fn columns_survive_being_stored(values in vec(values(), 1..4)) {
        let fields = (0..).zip(values).map(|(n, value)| (format!("c\0{n}").into_bytes().into(), value));
        let Some(batch) = Batch::of_rows(&[Value::Struct(fields.collect())]) else { return Ok(()) };
        let stored = batch.columns().to_value();
        prop_assert_eq!(columns::Columns::of_value(&stored).map(|columns| columns.to_value()), Some(stored));
    }

    #[test]
    #[cfg(feature = "parquet")]
    fn masked_rows_are_given_back_unchanged(
        rows in vec((proptest::collection::btree_map("[a-d]", values(), 0..4), any::<bool>()), 0..5),
    ) {
        let to_row = |(fields, is_reversed): (std::collections::BTreeMap<String, Value<'static>>, bool)| {
            let mut fields: Vec<_> = fields.into_iter().map(|(name, cell)| (name.into_bytes().into(), cell)).collect();
            if is_reversed {
                fields.reverse();
            }
            Value::Struct(fields)
        };

        let rows: Vec<_> = rows.into_iter().map(to_row).collect();
        let masked = Masked::of_rows(&rows).unwrap();
        prop_assert_eq!(masked.rows().unwrap(), rows);
    }

    #[test]
    fn an_example_has_the_type_of_its_rows(values in vec(values(), 0..4)) {
        let (mut columns, mut again) = (Fields::default(), Fields::default());
        values.into_iter().for_each(|value| columns.add(&row(value), true));
        again.add(&columns.example(), true);
        prop_assert_eq!(again, columns);
    }
}

#[test]
fn values_have_their_documented_text() {
    for (value, json, cell) in [
        (Value::Null, "null", "\"\""),
        (Value::Float(f64::NAN), "null", "NaN"),
        (Value::Float(f64::NEG_INFINITY), "\"-Infinity\"", "-Infinity"),
        (Value::Float(2.0), "2.0", "2.0"),
        (Value::text(b"a\"\n"), r#""a\"\n""#, "\"a\"\"\n\""),
        (Value::Bytes(b"\xff".into()), "\"/w==\"", "/w=="),
        (Value::Date(-1), "\"1969-12-31\"", "1969-12-31"),
        (Value::Instant(-1000), "\"1969-12-31T23:59:59.999999+00:00\"", "1969-12-31T23:59:59.999999+00:00"),
        (Value::Duration(-SECOND / 2), "-0.5", "-0.5"),
        (Value::List(vec![Value::Int(1), Value::Bool(true)]), "[1,true]", "\"[1,true]\""),
    ] {
        let (mut line, mut csv) = (Vec::new(), Vec::new());
        value.json(&mut line).and(text::csv_row(&[&value], false, &mut csv)).unwrap();
        assert_eq!((str::from_utf8(&line), str::from_utf8(&csv)), (Ok(json), Ok(&*format!("{cell}\n"))));
    }
    assert_eq!(Value::text(b"a\xed\xa0\xbd").excerpt(), r#""a\ud83d""#);
    assert!(
        Value::text(b"\xe9").json(&mut Vec::new()).is_err() && Value::Date(i32::MAX).json(&mut Vec::new()).is_err()
    );
}
