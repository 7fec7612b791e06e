//! Property tests with random values and forms in random serializations.

use std::collections::BTreeMap;

use super::super::json;
use super::{FORM, JSON, of};

use test_support::random::Random;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Value {
    Word(&'static str),
    /// The digits don't end with a zero.
    Number(i64, i64),
    Text(String),
    List(Vec<Value>),
    Object(BTreeMap<String, Value>),
}

impl Value {
    fn generate(random: &mut Random, depth: u64) -> Self {
        let names = ["", "a", "b", "aé", "\"", "longer than eight", "longer than nine"];
        match random.below(4 + depth.min(2)) {
            0 => Self::Word(["true", "false", "null"][random.index(3)]),
            1 if random.one_in(4) => Self::Number(0, 0),
            1 => Self::Number(*random.of(&[1, -1, 12, 105]), *random.of(&[-40, -3, -1, 0, 2, 40])),
            2 | 3 => Self::Text((*random.of(&names)).into()),
            4 => Self::List(
                (0..random.below(3)).map(|_| Self::generate(random, depth - 1)).collect(),
            ),
            _ => Self::Object(
                (0..random.below(5))
                    .map(|_| ((*random.of(&names)).into(), Self::generate(random, depth - 1)))
                    .collect(),
            ),
        }
    }

    fn write(&self, random: &mut Random) -> String {
        let space = |random: &mut Random| *random.of(&["", "", "", " ", "\r\n\t"]);
        let text = match self {
            Self::Word(word) => (*word).into(),
            Self::Number(digits, power) => {
                let zeros = *random.of(&[0, 1, 3]);
                let digits = digits * 10_i64.pow(zeros);
                let power = power - i64::from(zeros);
                match (random.below(3), usize::try_from(power), usize::try_from(-power)) {
                    (0, Ok(zeros), _) => format!("{digits}{}", "0".repeat(zeros)),
                    (1, _, Ok(places @ 1..50)) => {
                        let all = format!("{:0>60}", digits.abs());
                        let (whole, fraction) = all.split_at(60 - places);
                        let whole = whole.trim_start_matches('0');
                        let sign = if digits < 0 { "-" } else { "" };
                        format!("{sign}{}.{fraction}", if whole.is_empty() { "0" } else { whole })
                    }
                    _ => format!("{digits}{}{power:+}", random.of(&["e", "E"])),
                }
            }
            Self::Text(text) => write_text(text, random),
            Self::List(values) => {
                let values: Vec<_> = values.iter().map(|value| value.write(random)).collect();
                format!("[{}{}]", space(random), values.join(","))
            }
            Self::Object(members) => {
                let mut members: Vec<_> = members
                    .iter()
                    .map(|(name, value)| {
                        let name = write_text(name, random);
                        format!("{}{name}{}:{}", space(random), space(random), value.write(random))
                    })
                    .collect();
                for at in (1..members.len()).rev() {
                    members.swap(at, random.index(at + 1));
                }
                format!("{{{}{}}}", space(random), members.join(","))
            }
        };
        format!("{}{text}{}", space(random), space(random))
    }
}

fn write_text(text: &str, random: &mut Random) -> String {
    let chars = text.chars().map(|char| {
        if random.one_in(4) || char == '"' {
            format!("\\u{:04x}", char as u32)
        } else {
            char.into()
        }
    });
    format!("\"{}\"", chars.collect::<String>())
}

/// The value space is small, so that many pairs are equal.
#[test]
fn json_fingerprints_are_equal_exactly_for_equal_values() {
    let mut random = Random(35);
    let mut same = 0;
    for _ in 0..4_000 {
        let [one, other] = [0; 2].map(|_| Value::generate(&mut random, 3));
        let text = one.write(&mut random);
        let other_text = other.write(&mut random);
        assert_eq!(of(JSON, &text) == of(JSON, &other_text), one == other, "{text}\n{other_text}");
        assert_eq!(of(JSON, &text), of(JSON, one.write(&mut random)), "{text}");
        assert!(json::canonicalize(&text).is_some(), "{text}");
        same += u32::from(one == other);
    }
    assert!(same > 100, "{same}");
}

/// Forms with the same fingerprint must give a server the same list for every name.
#[test]
fn equal_form_fingerprints_imply_equal_fields() {
    let mut random = Random(35);
    let names = ["a", "b", "c", "l[]", "l[][a]", "l[][b]", "n[x]", "_token"];
    let read = |form: &[(&str, u64)]| {
        let mut lists = BTreeMap::<_, Vec<_>>::new();
        for &(name, value) in form.iter().filter(|field| field.0 != "_token") {
            let list = name.split_once("[]").map_or(name, |(list, _)| list);
            lists.entry(list.to_owned()).or_default().push((name.to_owned(), value));
        }
        lists
    };
    let text = |form: &[(&str, u64)]| {
        form.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
    };
    let mut moved = 0;
    for _ in 0..3_000 {
        let mut form: Vec<_> =
            (0..random.within(1..6)).map(|_| (*random.of(&names), random.below(2))).collect();
        let first = form.clone();
        for at in (1..form.len()).rev() {
            form.swap(at, random.index(at + 1));
        }
        let one = text(&first);
        let other = text(&form);
        let is_same = of(FORM, &one) == of(FORM, &other);
        assert!(!is_same || read(&first) == read(&form), "{one}\n{other}");
        let is_free = read(&first).values().all(|list| list.len() == 1);
        assert!(is_same || !is_free, "{one}\n{other}");
        moved += u32::from(is_same && one != other);
    }
    assert!(moved > 100, "{moved}");
}
