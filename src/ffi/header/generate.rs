//! Generates the C headers with cbindgen. This is a module of `build.rs`, not of the library.
//!
//! cbindgen emits all constants, then all types, then all functions. `template.h` arranges them by
//! topic instead: each line `%items NAME...` is replaced by those declarations with their comments.
//! `PREFIX*` stands for all matching declarations that have not been placed yet. Generation fails
//! unless every declaration is placed exactly once.

use std::path::Path;

const TEMPLATE: &str = include_str!("template.h");
const MAX_WIDTH: usize = 100;

const FFI_PREAMBLE: &str = "\
/* The declarations of onceflight.h, one per line, for FFI parsers without a preprocessor, such as
 * those of LuaJIT, PHP and Ruby. onceflight.h has the documentation. `make header` generates this.
 * Two uint64_t constants do not fit into the enum: ONCEFLIGHT_FOREVER is -1, and ONCEFLIGHT_DEFAULT
 * is -2. Functions take bytes as char, because PHP passes strings only to that type. */
";

/// Returns the name and the text of each header.
pub fn generate(root: &Path) -> [(&'static str, String); 2] {
    let config = cbindgen::Config::from_file(root.join(".config/cbindgen.toml"));
    let mut output = Vec::new();
    cbindgen::Builder::new()
        .with_config(config.expect("cannot read cbindgen.toml"))
        .with_src(root.join("src/ffi/mod.rs"))
        .generate()
        .expect("cbindgen cannot parse src/ffi")
        .write(&mut output);
    let output = String::from_utf8(output).expect("cbindgen writes UTF-8");
    let items: Vec<_> = output.trim().split("\n\n").map(Item::parse).collect();
    [("onceflight.h", documented_header(&items)), ("onceflight-ffi.h", ffi_header(&items))]
}

/// One declaration in cbindgen's output.
struct Item<'a> {
    name: &'a str,
    comment: &'a str,
    code: &'a str,
}

impl<'a> Item<'a> {
    fn parse(text: &'a str) -> Self {
        let comment_lines = text.split_inclusive('\n').take_while(|line| line.starts_with("///"));
        let (comment, code) = text.split_at(comment_lines.map(str::len).sum());
        let name = match code.split_once(' ') {
            Some(("#define", rest)) => rest.split(' ').next(),
            Some(("typedef", rest)) => rest.trim_end_matches(';').rsplit(' ').next(),
            _ => code.split_once('(').and_then(|(head, _)| head.rsplit([' ', '*']).next()),
        };
        Self { name: name.unwrap_or_else(|| panic!("cannot parse {text:?}")), comment, code }
    }

    fn is_function(&self) -> bool {
        !self.code.starts_with("#define") && !self.code.starts_with("typedef")
    }

    /// Formats the declaration. Parameters use the typedef names and are wrapped at `MAX_WIDTH`.
    fn format(&self) -> String {
        if !self.is_function() {
            return self.code.into();
        }
        let code = self.code.replace("struct ", "");
        let indent = code.find('(').map_or(0, |at| at + 1);
        let mut lines = vec![String::new()];
        for parameter in code.split_inclusive(", ") {
            let line = lines.last_mut().expect("there is always a line");
            if line.is_empty() || line.len() + parameter.trim_end().len() <= MAX_WIDTH {
                line.push_str(parameter);
            } else {
                line.pop();
                lines.push(" ".repeat(indent) + parameter);
            }
        }
        lines.join("\n")
    }
}

/// Fills in the template.
fn documented_header(items: &[Item<'_>]) -> String {
    let mut unplaced: Vec<_> = items.iter().collect();
    let mut header = String::new();
    for line in TEMPLATE.lines() {
        let Some(patterns) = line.strip_prefix("%items ") else {
            header.extend([line, "\n"]);
            continue;
        };
        for pattern in patterns.split(' ') {
            let matches = |item: &mut &Item<'_>| match pattern.strip_suffix('*') {
                Some(prefix) => item.name.starts_with(prefix),
                None => item.name == pattern,
            };
            let length = header.len();
            for item in unplaced.extract_if(.., matches) {
                header.extend([item.comment, &item.format(), "\n\n"]);
            }
            assert!(header.len() > length, "template.h: {pattern} is unknown or already placed");
        }
    }
    let missing: Vec<_> = unplaced.iter().map(|item| item.name).collect();
    assert!(missing.is_empty(), "add {missing:?} to a section of src/ffi/header/template.h");
    header
}

/// Returns the header for parsers without a preprocessor, in which the constants are one enum.
fn ffi_header(items: &[Item<'_>]) -> String {
    let mut constants = Vec::new();
    let mut declarations = Vec::new();
    for item in items {
        if let Some(definition) = item.code.strip_prefix("#define ") {
            let value = definition[item.name.len()..].trim().parse::<i32>();
            constants.extend(value.map(|value| format!("{} = {value}", item.name)));
        } else if let Some((head, parameters)) = item.code.split_once('(')
            && item.is_function()
        {
            let parameters = parameters.replace("const uint8_t *", "const char *");
            declarations.push(format!("{head}({parameters}"));
        } else {
            let lines = item.code.lines().map(str::trim).filter(|line| !line.starts_with("///"));
            declarations.push(lines.collect::<Vec<_>>().join(" "));
        }
    }
    format!("{FFI_PREAMBLE}enum {{ {} }};\n{}\n", constants.join(", "), declarations.join("\n"))
}
