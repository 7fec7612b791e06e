//! Programs written against the released C and C++ headers compile against the current ones.
//! `run.sh` links and runs the C program, and checks Python.

use std::path::Path;
use std::process::Command;

/// Runs a program in the repository's root, and asserts that it succeeds.
pub fn run(program: &str, arguments: &[&str]) {
    let mut command = Command::new(program);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = command.args(arguments).current_dir(root).output().expect(program);
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&printed));
}

#[test]
fn c_header_keeps_released_declarations() {
    compiles("gcc", &["-std=c11", "-Wpedantic"], "interface.c");
}

#[test]
fn ffi_header_keeps_released_declarations() {
    let headers = ["stddef.h", "stdint.h", "onceflight-ffi.h"].map(|name| ["-include", name]);
    compiles("gcc", &[&["-xc", "-DFFI_HEADER"], headers.as_flattened()].concat(), "declarations.h");
}

#[test]
fn cpp_header_keeps_released_interface() {
    compiles("g++", &["-std=c++17", "-Wpedantic"], "interface.cpp");
}

#[test]
fn cpp_header_keeps_released_interface_without_exceptions() {
    compiles("g++", &["-std=c++17", "-Wpedantic", "-fno-exceptions", "-fno-rtti"], "interface.cpp");
}

fn compiles(compiler: &str, mode: &[&str], program: &str) {
    let program = format!("tests/released/{program}");
    let flags = ["-Wall", "-Wextra", "-Werror", "-Wno-unused", "-fsyntax-only", "-Iinclude"];
    run(compiler, &[&flags[..], mode, &[&program]].concat());
}
