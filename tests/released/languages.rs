//! The interfaces in C and C++: their own programs know what was released. `run.sh` checks that in Python.

use std::path::Path;
use std::process::Command;

/// Runs a program in the repository, which has to succeed.
pub fn run(program: &str, arguments: &[&str]) {
    let mut command = Command::new(program);
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = command.args(arguments).current_dir(root).output().expect(program);
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&said));
}

/// `run.sh` links and runs it, too.
#[test]
fn c_programs_compile_against_todays_header() {
    compiles("gcc", "-std=c11", "interface.c");
}

#[test]
fn cpp_programs_compile_against_todays_header() {
    compiles("g++", "-std=c++17", "interface.cpp");
}

fn compiles(compiler: &str, standard: &str, program: &str) {
    let program = format!("tests/released/{program}");
    let flags = ["-Wall", "-Wextra", "-Wpedantic", "-Werror", "-Wno-unused", "-fsyntax-only"];
    run(compiler, &[&flags[..], &[standard, "-Iinclude", &program]].concat());
}
