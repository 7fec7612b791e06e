//! Tests which request bodies have equal fingerprints.

mod properties;

use std::io::Write as _;

use flate2::Compression;
use flate2::write::{DeflateEncoder, ZlibEncoder};

use super::{IgnoredFields, write};
use crate::fingerprint::{Fingerprint, Fingerprinter};

const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";
const PARTS: &str = "multipart/form-data; boundary=b";
const TEXT: &str = "text/plain";

fn of(content_type: &str, body: impl AsRef<[u8]>) -> Fingerprint {
    packed("", content_type, body, usize::MAX)
}

fn packed(coding: &str, content_type: &str, body: impl AsRef<[u8]>, max_len: usize) -> Fingerprint {
    let mut to = Fingerprinter::new();
    let ignored = IgnoredFields::with(&[]);
    write(&mut to, content_type.as_bytes(), coding.as_bytes(), body.as_ref(), max_len, &ignored);
    to.finish()
}

/// These fingerprints are stored. tests/vectors/README.md defines them.
#[test]
fn canonical_forms_match_stored_fingerprints() {
    let upload = "--b\r\ncontent-type: text/plain\r\nContent-Disposition:  form-data; name=\"b\"; filename=\"c\"\r\n\r\n\
                  1\r\n\r\n--b\r\nContent-Disposition: form-data; name=\"a\"\r\n\r\n2\r\n3\r\n--b--\r\n";
    let mixed = "multipart/mixed; boundary=b";
    let vectors: [(&str, &str, &str, &[&str]); 14] = [
        ("", "image/png", "{}", &["{}"]),
        ("", "", "1.0", &["1.0"]),
        ("", JSON, "{\"a\":1,\"a\":1}", &["{\"a\":1,\"a\":1}"]),
        ("br", JSON, "{}", &["packed", "br", "{}"]),
        ("Gzip", JSON, "{}", &["packed", "gzip", "{}"]),
        ("", JSON, "[true, false,null, {}]", &["json", "[true,false,null,{}]"]),
        (
            "",
            JSON,
            "{\"b\":{\"d\":[],\"c\":0},\"a\":\"\"}",
            &["json", "{\"a\":\"\",\"b\":{\"c\":0,\"d\":[]}}"],
        ),
        (
            "",
            JSON,
            "[-0, 1.50, 1E2, -12e-3, 1e9, 10e9]",
            &["json", "[0,1.5,100,-0.012,1000000000,1e10]"],
        ),
        (
            "",
            JSON,
            "[1e-10, 1e-11, 120e-20, 10000000000]",
            &["json", "[0.0000000001,1e-11,12e-19,1e10]"],
        ),
        (
            "",
            JSON,
            r#""\u00e9\/\u0022\u005c\u000a\u001F\u007f""#,
            &["json", "\"é/\\\"\\\\\\n\\u001f\u{7f}\""],
        ),
        ("", FORM, "b=%0D%0A+%2b&_token=1&a&c=", &["form", "a", "", "b", "\n +", "c", ""]),
        (
            "",
            FORM,
            "b=1&l[]=2&a=3&l[0][x]=4&c=5",
            &["form", "l[]", "2", "a", "3", "l[0][x]", "4", "b", "1", "c", "5"],
        ),
        (
            "",
            PARTS,
            upload,
            &[
                "form-data",
                "content-disposition:form-data; name=\"a\"\n",
                "2\n3",
                "content-disposition:form-data; name=\"b\"; filename=\"c\"\ncontent-type:text/plain\n",
                "1\r\n",
            ],
        ),
        (
            "",
            mixed,
            "--b\r\nX: 1\r\n\r\n2\r\n--b\r\n\r\n3\r\n--b--",
            &["multipart", "X: 1\r\n\r\n2", "\r\n3"],
        ),
    ];
    for (coding, content_type, body, fields) in vectors {
        assert_eq!(packed(coding, content_type, body, 100), Fingerprint::of(fields), "{body}");
    }
    // tests/vectors/reference.py computes this value for the two fields.
    assert_eq!(of(JSON, "{}").to_string(), "92e5eb4b0f99163874c96f79817b5090");
}

type Body<'a> = (&'a str, &'a [u8]);

/// Asserts that bodies are equivalent exactly if they are in the same row.
fn assert_classes(rows: &[&[Body]]) {
    let mut known: Vec<(Fingerprint, &Body)> = Vec::new();
    for row in rows {
        let fingerprint = of(row[0].0, row[0].1);
        for (content_type, body) in *row {
            let text = body.escape_ascii();
            assert_eq!(of(content_type, body), fingerprint, "{content_type}: {text}");
        }
        if let Some((_, (content_type, body))) = known.iter().find(|it| it.0 == fingerprint) {
            panic!("{} is {content_type}: {}", row[0].1.escape_ascii(), body.escape_ascii());
        }
        known.push((fingerprint, &row[0]));
    }
}

#[test]
fn json_is_compared_by_value() {
    assert_classes(&[
        &[
            (JSON, br#"{"article":5,"count":1}"#),
            (JSON, br#"{"count": 1, "article": 5}"#),
            (JSON, b"{\r\n\t\"article\": 5,\r\n\t\"count\": 1\r\n}\r\n"),
            (JSON, br#" { "\u0061rticle" : 5.0 , "count" : 10e-1 } "#),
            (JSON, b"\xef\xbb\xbf{\"article\":5,\"count\":1}"),
            ("Application/JSON; charset=UTF-8", br#"{"article":5,"count":1}"#),
            ("application/json;charset=ISO-8859-1", br#"{"count":1,"article":5}"#),
            ("application/vnd.api+json", br#"{"count":1,"article":5}"#),
            ("text/plain;charset=UTF-8", br#"{"count":1,"article":5}"#), // a browser's `fetch` of a string
            (FORM, br#"{"count":1,"article":5}"#),                       // `curl -d`
            ("", br#"{"count":1,"article":5}"#),
        ],
        &[(JSON, br#"{"article":5,"count":"1"}"#)],
        &[(JSON, br#"{"article":5,"count":2}"#)],
        &[(JSON, br#"{"article":1,"count":5}"#)],
        &[(JSON, br#"{"article":5,"count":null}"#)],
        &[(JSON, br#"{"article":5,"count":[1]}"#)],
        &[(JSON, br#"{"article":5}"#), (JSON, br#"{"article":5 }"#)],
        &[(JSON, br#"{"article":5,"_token":"a"}"#)],
        &[(JSON, br#"{"article":5,"_token":"b"}"#)],
        &[(JSON, br#"{"a":{"b":1,"c":2}}"#), (JSON, br#"{"a": {"c":2, "b":1}}"#)],
        &[(JSON, br#"{"a":{"b":1},"c":2}"#), (JSON, br#"{"c":2,"a":{"b":1}}"#)],
        &[(JSON, b"[1,2]"), (JSON, b"[ 1 , 2 ]"), (TEXT, b"[1, 2]"), (FORM, b"[1, 2]")],
        &[(JSON, b"[2,1]")],
        &[(JSON, b"[12]")],
        &[(JSON, b"[1,[2]]")],
        &[(JSON, b"{}"), (JSON, b"{ }")],
        &[(JSON, b"[]"), (JSON, b"[\n]")],
        &[(JSON, b"[{}]"), (JSON, b"[{ } ]")],
        &[(JSON, b"null"), (JSON, b"null\n")],
        &[(JSON, b"true")],
        &[(JSON, br#""true""#)],
    ]);
}

#[test]
fn numbers_are_exact_decimals() {
    assert_classes(&[
        &[
            (JSON, b"10"),
            (JSON, b"10.0"),
            (JSON, b"1e1"),
            (JSON, b"1E+1"),
            (JSON, b"0.1e2"),
            (JSON, b"1000e-2"),
        ],
        &[(JSON, b"-10"), (JSON, b"-10.00"), (JSON, b"-1e1")],
        &[(JSON, b"0"), (JSON, b"-0"), (JSON, b"0.0"), (JSON, b"-0.00"), (JSON, b"0e999999999")],
        &[(JSON, b"0.1"), (JSON, b"0.10"), (JSON, b"1e-1"), (JSON, b"10e-2")],
        &[(JSON, b"0.10000000000000000555")], // the nearest double to 0.1 is the same
        &[(JSON, b"10.25"), (JSON, b"1025e-2"), (JSON, b"0.1025e2"), (JSON, b"10.250")],
        &[(JSON, b"9007199254740992")],
        &[(JSON, b"9007199254740993"), (JSON, b"9007199254740993.0")],
        &[(JSON, b"1e400"), (JSON, b"10e399"), (JSON, b"0.01e402")],
        &[(JSON, b"1e401")],
        &[(JSON, b"1e999999999999999999")],
        &[(JSON, b"1e999999999999999998"), (JSON, b"10e999999999999999997")],
        &[(JSON, b"1e-999999999999999999")],
        &[(JSON, b"1e9999999999999999999")], // too large, so compared by bytes
        &[(JSON, b"10e9999999999999999998")],
        // These lie on both sides of the threshold for exponent notation.
        &[(JSON, b"1e9"), (JSON, b"1000000000"), (JSON, b"10e8")],
        &[(JSON, b"1e10"), (JSON, b"10000000000"), (JSON, b"10e9"), (JSON, b"10000000000.0")],
        &[(JSON, b"-12e10"), (JSON, b"-120000000000")],
        &[(JSON, b"1e-10"), (JSON, b"0.0000000001")],
        &[(JSON, b"1e-11"), (JSON, b"0.00000000001"), (JSON, b"0.1e-10")],
        &[(JSON, b"1.000000000000000000001"), (JSON, b"1000000000000000000001e-21")],
        // As text, they aren't numbers.
        &[(TEXT, b"10"), (FORM, b"10"), ("", b"10")],
        &[(TEXT, b"10.0")],
    ]);
}

#[test]
fn string_escapes_are_normalized() {
    assert_classes(&[
        &[(JSON, "\"é\"".as_bytes()), (JSON, br#""\u00e9""#), (JSON, br#""\u00E9""#)],
        &[(JSON, "\"😀\"".as_bytes()), (JSON, br#""\ud83d\ude00""#)],
        &[(JSON, br#""/""#), (JSON, br#""\/""#), (JSON, br#""\u002f""#)],
        &[(JSON, br#""\"""#), (JSON, br#""\u0022""#)],
        &[(JSON, br#""\\""#), (JSON, br#""\u005C""#)],
        &[(JSON, br#""\\u0061""#)],
        &[(JSON, br#""a""#), (JSON, br#""\u0061""#)],
        &[(JSON, br#""a\r\nb""#), (JSON, br#""a\u000d\u000ab""#)],
        &[(JSON, br#""a\nb""#)],
        &[(JSON, br#""\b\f\t""#), (JSON, br#""\u0008\u000c\u0009""#)],
        &[(JSON, br#""\u0001\u001f""#), (JSON, br#""\u0001\u001F""#)],
        &[(JSON, b"\"\x7f\""), (JSON, br#""\u007f""#)],
        &[(JSON, br#"{"\u0061/":1,"b":2}"#), (JSON, br#"{"b":2,"a\/":1}"#)],
        // Escapes also occur in short names, and in names with a common prefix.
        &[
            (JSON, br#"{"customer_name":1,"customer_nam":2}"#),
            (JSON, br#"{"customer_nam":2,"customer_name":1}"#),
        ],
        &[(JSON, br#"{"customer_name":2,"customer_nam":1}"#)],
        &[(JSON, br#"{"":1,"a":2,"a\u0000":3}"#), (JSON, br#"{"a\u0000":3,"a":2,"":1}"#)],
    ]);
}

/// Distinct invalid bodies must not share a fingerprint.
#[test]
fn invalid_or_ambiguous_json_is_compared_by_bytes() {
    let deep =
        |depth: usize, space: &str| format!("{}1{space}{}", "[".repeat(depth), "]".repeat(depth));
    let deeper = (deep(1001, ""), deep(1001, " "));
    let deep = (deep(1000, ""), deep(1000, " "));
    assert_classes(&[
        &[(JSON, deep.0.as_bytes()), (JSON, deep.1.as_bytes())],
        &[(JSON, deeper.0.as_bytes()), ("image/png", deeper.0.as_bytes())],
        &[(JSON, deeper.1.as_bytes())],
        &[(JSON, br#"{"a":2}"#)],
        &[(JSON, br#"{"a":1,"a":2}"#), ("image/png", br#"{"a":1,"a":2}"#)],
        &[(JSON, br#"{"a":1, "a":2}"#)],
        &[(JSON, br#"{"a":1,"\u0061":2}"#)],
        &[(JSON, br#"{"b":0,"a":1,"a":2}"#)],
        &[(JSON, b"")],
        &[(JSON, b" ")],
        &[(JSON, b"{")],
        &[(JSON, b"{ ")],
        &[(JSON, br#"{"a":1"#)],
        &[(JSON, br#"{"a": 1"#)],
        &[(JSON, br#"{"a":1,}"#)],
        &[(JSON, br#"{"a":1, }"#)],
        &[(JSON, br#"{"a" 1}"#)],
        &[(JSON, b"{a:1}")],
        &[(JSON, b"[1,]")],
        &[(JSON, b"[1 2]")],
        &[(JSON, b"[1}")],
        &[(JSON, b"[1]]")],
        &[(JSON, b"{}\n{}")],
        &[(JSON, b"{} {}")],
        &[(JSON, b"[01]")],
        &[(JSON, b"[1.]")],
        &[(JSON, b"[.5]")],
        &[(JSON, b"[+1]")],
        &[(JSON, b"[1e]")],
        &[(JSON, b"[1e+]")],
        &[(JSON, b"[-]")],
        &[(JSON, b"[NaN]")],
        &[(JSON, b"[nul]")],
        &[(JSON, b"[\"a\nb\"]")],
        &[(JSON, br#"["\x"]"#)],
        &[(JSON, br#"["\u12"]"#)],
        &[(JSON, br#"["\u+123"]"#)],
        &[(JSON, br#"["\ud83d"]"#)],
        &[(JSON, br#"["\ud83d\u0061"]"#)],
        &[(JSON, br#"["\ude00"]"#)],
        &[(JSON, br#"["a"#)],
        &[(JSON, br#"["\"#)],
    ]);
}

/// Windows PowerShell saves in UTF-16, and sends a string in Latin-1.
#[test]
fn json_may_be_in_utf_16() {
    let text = r#"{"name":"Zoë","count":1}"#;
    let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
    assert_classes(&[
        &[
            (JSON, text.as_bytes()),
            (JSON, &little),
            (JSON, &big),
            (JSON, &[b"\xff\xfe", &little[..]].concat()),
            ("application/json; charset=utf-16", &[b"\xfe\xff", &big[..]].concat()),
        ],
        &[(JSON, &little[..little.len() - 1])],
        &[(JSON, b"{\"name\":\"Zo\xeb\",\"count\":1}")],
        &[(JSON, b"{\"count\":1,\"name\":\"Zo\xeb\"}")],
        // In Latin-1, these bytes are different letters.
        &[
            ("application/json; charset=\"iso-8859-1\"", text.as_bytes()),
            ("image/png", text.as_bytes()),
        ],
    ]);
}

#[test]
fn forms_are_compared_by_fields() {
    assert_classes(&[
        &[
            (FORM, b"article=5&note=for+Ada"),
            (FORM, b"note=for+Ada&article=5"),
            (FORM, b"note=for%20Ada&article=%35"),
            (FORM, b"&note=for+Ada&&article=5&"),
            ("application/x-www-form-urlencoded; charset=UTF-8", b"article=5&note=for+Ada"),
            (FORM, b"csrfmiddlewaretoken=a&article=5&note=for+Ada"),
            (FORM, b"csrf_token=b&article=5&note=for+Ada"),
            (FORM, b"article=5&authenticity_token=c%3D%3D&note=for+Ada"),
            (FORM, b"_token=d&article=5&_csrf=e&note=for+Ada"),
            (FORM, b"order%5B_token%5D=f&article=5&_wpnonce=g&note=for+Ada"),
            (FORM, b"article=5&note=for+Ada&__RequestVerificationToken=f"),
        ],
        &[(FORM, b"article=5&note=for%2BAda")],
        &[(FORM, b"article=5&note=forAda")],
        &[(FORM, b"article=5")],
        &[(FORM, b"article=5&note="), (FORM, b"article=5&note")],
        &[(FORM, b"article=5&note=for+Ada&token=a")],
        &[(FORM, b"article=5&note=for+Ada&token=b")],
        &[(FORM, b"article=for+Ada&note=5")],
        &[(FORM, b"article=5%26note=for+Ada")],
        &[(FORM, b"text=a%0D%0Ab"), (FORM, b"text=a%0d%0ab"), (FORM, b"text=a%0Ab")],
        &[(FORM, b"text=a%0Db")],
        &[(FORM, b"name=M%C3%BCller"), (FORM, b"name=M%c3%bcller")],
        &[(FORM, b"name=M%FCller")],
        &[(FORM, b"name=M%FDller")],
        &[(FORM, b"_token=a"), (FORM, b"_token=b")],
        &[(FORM, b"")],
    ]);
}

/// A server parses all bodies of a row identically.
#[test]
fn field_order_matters_only_within_lists() {
    assert_classes(&[
        &[(FORM, b"tag=a&tag=b&name=c"), (FORM, b"name=c&tag=a&tag=b")],
        &[(FORM, b"tag=b&tag=a&name=c")],
        // These lists are the columns of a table.
        &[
            (FORM, b"item[]=1&count[]=2&item[]=3&count[]=4&to=c"),
            (FORM, b"to=c&item%5B%5D=1&count%5B%5D=2&item[]=3&count[]=4"),
        ],
        &[(FORM, b"item[]=3&count[]=2&item[]=1&count[]=4&to=c")],
        &[(FORM, b"item[]=3&count[]=4&item[]=1&count[]=2&to=c")],
        // A checkbox belongs to the row in which it appears.
        &[(FORM, b"item=5&gift=on&item=7"), (FORM, b"item=5&_token=a&gift=on&item=7")],
        &[(FORM, b"item=5&item=7&gift=on"), (FORM, b"gift=on&item=5&item=7")],
        // Rails starts a new row when a name repeats, and PHP with every name.
        &[(FORM, b"x[][a]=1&x[][b]=2&x[][a]=3")],
        &[(FORM, b"x[][a]=1&x[][a]=3&x[][b]=2")],
        &[(FORM, b"x[][b]=2&x[][a]=1&x[][a]=3")],
        &[(FORM, b"x[][a]=1&x[][b]=2")],
        &[(FORM, b"x[][b]=2&x[][a]=1")],
        // Rails and PHP read these in order of appearance, whatever the indexes are.
        &[(FORM, b"task[7]=a&task[3]=b")],
        &[(FORM, b"task[3]=b&task[7]=a")],
        // Django orders by index, and all servers look fields up by name.
        &[
            (FORM, b"form-0-item=1&form-0-count=2&form-1-item=3"),
            (FORM, b"form-1-item=3&form-0-count=2&form-0-item=1"),
        ],
        &[(FORM, b"form-0-item=3&form-0-count=2&form-1-item=1")],
        &[(FORM, b"user[name]=a&user[city]=b"), (FORM, b"user[city]=b&user[name]=a")],
    ]);
}

/// `curl -d` labels anything as a form. Literal text must be neither decoded nor ignored.
#[test]
fn mislabelled_form_is_compared_by_bytes() {
    assert_classes(&[
        &[(FORM, br#"{"url":"/?a=1&_token=2"}"#), (JSON, br#"{"url":"/?a=1&_token=2"}"#)],
        &[(FORM, br#"{"url":"/?a=1&_token=3"}"#)],
        &[(FORM, br#"{"phone":"+49=1"}"#)],
        &[(FORM, br#"{"phone":" 49=1"}"#)],
        &[(FORM, br#"<order phone="+49"/>"#), ("application/xml", br#"<order phone="+49"/>"#)],
        &[(FORM, br#"<order phone=" 49"/>"#)],
        &[(FORM, b"a+b")],
        &[(FORM, b"a b")],
        &[(FORM, b"a=b\n")],
        &[(FORM, b"a=b")],
        &[(FORM, b"a=b;c=d")], // some servers see two fields
        &[(FORM, b"a=b%3Bc=d")],
    ]);
    let fields = |count: usize, last: &str| format!("{}{last}", "a=1&".repeat(count - 1));
    assert_eq!(of(FORM, fields(10_000, "b=+")), of(FORM, fields(10_000, "b=%20")));
    assert_ne!(of(FORM, fields(10_001, "b=+")), of(FORM, fields(10_001, "b=%20")));
}

/// These uploads are formatted as Chrome, Firefox, curl and .NET send them.
#[test]
fn uploads_are_compared_by_parts() {
    let file = |boundary: &str, token: &str, file: &str, kind: &str, content: &str| {
        format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"_token\"\r\n\r\n{token}\r\n\
             --{boundary}\r\nContent-Disposition: form-data; name=\"note\"\r\n\r\na\r\nb\r\n\
             --{boundary}\r\nContent-Disposition: form-data; name=\"file\"; {file}\r\nContent-Type: {kind}\r\n\r\n\
             {content}\r\n--{boundary}--\r\n"
        )
    };
    let name = "filename=\"a.txt\"";
    let first = file("b", "1", name, "text/plain", "x\r\ny");
    let again = file("----WebKitFormBoundaryq8", "2", name, "text/plain", "x\r\ny");
    let again_type = "multipart/form-data; boundary=----WebKitFormBoundaryq8";
    let quoted = "Multipart/Form-Data; boundary=\"b\"";
    let lower =
        first.replace("Content-", "content-").replace("note\"\r\n\r\na\r\n", "note\"\r\n\r\na\n");
    let starred = "filename=\"a.txt\"; filename*=utf-8''%C3%A4.txt";
    assert_classes(&[
        &[
            (PARTS, first.as_bytes()),
            (again_type, again.as_bytes()),
            (quoted, lower.as_bytes()),
            (PARTS, first.trim_end().as_bytes()),
            (PARTS, format!("before\r\n{first}after").as_bytes()),
        ],
        &[(PARTS, file("b", "1", "filename=\"b.txt\"", "text/plain", "x\r\ny").as_bytes())],
        &[(PARTS, file("b", "1", starred, "text/plain", "x\r\ny").as_bytes())],
        &[(PARTS, file("b", "1", &starred.replace("A4", "B6"), "text/plain", "x\r\ny").as_bytes())],
        &[(PARTS, file("b", "1", name, "text/html", "x\r\ny").as_bytes())],
        &[(PARTS, file("b", "1", name, "text/plain", "x\ny").as_bytes())],
        &[(PARTS, file("b", "1", name, "text/plain", "x\r\ny\r\n").as_bytes())],
        &[(PARTS, first.replace("note", "text").as_bytes())],
        &[(PARTS, first.replace("\"_token\"", "\"_token\"; filename=\"a\"").as_bytes())],
        &[(PARTS, again.as_bytes())], // the boundary doesn't match
        &[
            ("multipart/mixed; boundary=b", first.as_bytes()),
            ("multipart/mixed; boundary=c", first.replace("--b", "--c").as_bytes()),
        ],
        &[(PARTS, b"--b\r\n\r\nno name\r\n--b--"), ("image/png", b"--b\r\n\r\nno name\r\n--b--")],
    ]);
}

#[test]
fn upload_fields_may_be_reordered() {
    let part = |name: &str, value: &str| {
        format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
    };
    let body = |fields: &[(&str, &str)]| {
        fields.iter().map(|(name, value)| part(name, value)).collect::<String>() + "--b--\r\n"
    };
    assert_classes(&[
        &[
            (PARTS, body(&[("a", "1"), ("b;c", "2")]).as_bytes()),
            (PARTS, body(&[("b;c", "2"), ("a", "1")]).as_bytes()),
        ],
        &[(PARTS, body(&[("a", "2"), ("b;c", "1")]).as_bytes())],
        &[(PARTS, body(&[("a", "1"), ("a", "2")]).as_bytes())],
        &[(PARTS, body(&[("a", "2"), ("a", "1")]).as_bytes())],
        &[(FORM, b"a=2&a=1")],
    ]);
}

fn gzip(body: &[u8], time: u32) -> Vec<u8> {
    let mut encoder =
        flate2::GzBuilder::new().mtime(time).write(Vec::new(), Compression::default());
    encoder.write_all(body).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn compressed_bodies_are_compared_by_content() {
    let body = br#"{"article":5,"count":1}"#;
    let plain = of(JSON, body);
    let first = gzip(body, 1);
    let again = gzip(br#"{"count":1,"article":5}"#, 2);
    let mut zlib = ZlibEncoder::new(Vec::new(), Compression::best());
    zlib.write_all(body).unwrap();
    let mut raw = DeflateEncoder::new(Vec::new(), Compression::fast());
    raw.write_all(body).unwrap();
    let zlib = zlib.finish().unwrap();
    let raw = raw.finish().unwrap();
    for (coding, packed_body) in [
        ("gzip", &first),
        ("GZIP", &again),
        (" x-gzip ", &again),
        ("gzip", &[gzip(&body[..9], 3), gzip(&body[9..], 4)].concat()),
        ("deflate", &zlib),
        ("deflate", &raw),
        ("identity", &body.to_vec()),
    ] {
        assert_eq!(packed(coding, JSON, packed_body, body.len()), plain, "{coding}");
        if coding == "identity" {
            continue;
        }
        // Corrupt, oversized or unsupported data, and trailing garbage, are compared by their
        // bytes.
        let mut broken = packed_body.clone();
        broken.pop();
        let longer = [&packed_body[..], b"x"].concat();
        let all = [
            plain,
            packed(coding, JSON, packed_body, body.len() - 1),
            packed(coding, JSON, &broken, 100),
            packed(coding, JSON, &longer, 100),
            packed("br", JSON, packed_body, 100),
            packed("gzip, gzip", JSON, packed_body, 100),
            of(JSON, packed_body),
        ];
        for (at, one) in all.iter().enumerate() {
            assert!(!all[..at].contains(one), "{coding}: {at}");
        }
    }
}

/// The input is a megabyte that decompresses to a gigabyte.
#[test]
fn decompression_stops_at_the_limit() {
    let bomb = gzip(&vec![0; 1 << 17], 0).repeat(1 << 13);
    assert!(super::unpack(b"gzip", &bomb, 1 << 16).is_none());
}
