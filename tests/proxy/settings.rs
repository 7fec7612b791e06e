//! The settings file, and the settings that `--check` prints.

use std::fs;

use hyper::StatusCode;

use crate::harness::{Backend, DeadBackend, Proxy, Scratch, command, get, run};
use crate::server::text;

/// Runs `--check` on a settings file, and returns the exit code, stdout and stderr.
fn check(scratch: &Scratch, settings: impl AsRef<[u8]>) -> (Option<i32>, String, String) {
    fs::write(scratch.file(), settings).unwrap();
    let output = run(&["proxy", "--backend", "unix:/site", "--config", &scratch.file(), "--check"]);
    let [out, err] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    (output.status.code(), out, err)
}

#[test]
fn check_prints_the_effective_settings_as_a_valid_file() {
    let scratch = Scratch::new();
    let settings = b"\xef\xbb\xbf# K\xe4se\r\nttl 1h\r\n--ttl=90  # later wins\r\nrecipe php\r\n\
        count-cookie = \"sid\"\rcoalesce get, head\nignore-field 'a # b'\nat-most-once # payments\n";
    let expected = "backend unix:/site\nttl 90  # 1m 30s\ncaller-cookie PHPSESSID\n\
        count-cookie sid\ncoalesce get, head\nignore-field 'a # b'\nat-most-once\n";
    for settings in [&settings[..], expected.as_bytes()] {
        let (code, out, err) = check(&scratch, settings);
        assert_eq!((code, out.as_str()), (Some(0), expected), "{err}");
    }
}

#[test]
fn check_prints_no_secret() {
    let (dead, secret) = (DeadBackend::new(), "0123456789abcdef0123456789abcdef");
    let address = dead.url.trim_start_matches("http://");
    let mut check = command(&["proxy", "--backend", &dead.url, "--check"]);
    check.env("ONCEFLIGHT_STORE", format!("postgres://ada:sesame@{address}/shop"));
    let output = check.env("ONCEFLIGHT_SECRET", secret).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(printed.contains(&format!("store postgres://***@{address}/shop\n")), "{printed}");
    assert!(!printed.contains("sesame") && !printed.contains(secret), "{printed}");
}

#[test]
fn invalid_line_is_rejected_with_its_number_and_cause() {
    let scratch = Scratch::new();
    for (line, cause) in [
        ("count-cookie sid lang", "expected one cookie name"),
        ("count-cookie sid,lang", "expected one cookie name"),
        ("count-cookie sid // logins", "expected one cookie name"),
        ("count-cookie sid\u{200b}", "expected one cookie name"),
        ("count-cookie \"sid", "closing quote is missing"),
        ("count-cookie # sid", "a value is required"),
        ("count-parameter ?page", "expected one parameter name"),
        ("count_cookie sid", "a similar argument exists: '--count-cookie'"),
        ("at-most-once = false", "unexpected value 'false'"),
        ("help", "only on the command line"),
        (&format!("config {}", scratch.file()), "cycle"),
    ] {
        let (code, out, err) = check(&scratch, format!("# shop\n\n{line}\n"));
        assert_eq!((code, out.as_str()), (Some(2), ""), "{line}");
        assert!(err.contains(", line 3: ") && err.contains(cause), "{line}: {err}");
    }
}

#[test]
fn commented_cookie_rule_keeps_sessions_apart() {
    let scratch = Scratch::new();
    let settings = "public /blog/*\nwindow-ms 600000\ncount-cookie = \"PHPSESSID\"  # logins\n";
    fs::write(scratch.file(), settings).unwrap();
    let backend = Backend::start(|_, request| {
        text(StatusCode::OK, request.headers()["cookie"].to_str().unwrap().to_owned())
    });
    let proxy = Proxy::for_backend(&backend, &["--config", &scratch.file()]);
    for cookie in ["PHPSESSID=ada", "PHPSESSID=bob"] {
        let request = hyper::Request::get(proxy.url("/blog/1")).header("cookie", cookie);
        let reply = crate::harness::send_request(request.body(()).unwrap());
        assert_eq!(reply.body, format!("{cookie}\n").as_bytes());
    }
}

#[test]
fn google_click_parameters_are_ignored_by_default() {
    let backend = Backend::start(|_, _| text(StatusCode::OK, "tea"));
    let proxy = Proxy::for_backend(&backend, &["--window-ms", "600000"]);
    for name in ["gclid", "gad_source", "gad_campaignid", "srsltid"] {
        assert_eq!(get(&proxy.url(&format!("/tea?{name}=1"))).status, 200);
        assert_eq!(backend.seen(), 1, "{name}");
    }
}

#[test]
fn empty_name_to_ignore_is_accepted() {
    for flag in ["--ignore-cookie", "--ignore-parameter"] {
        let output = run(&["proxy", "--backend", "unix:/site", flag, "", "--check"]);
        assert!(output.status.success(), "{flag}: {output:?}");
    }
}

#[test]
fn public_warns_only_if_the_session_cookie_is_not_counted() {
    let scratch = Scratch::new();
    for (rule, warns) in [("", true), ("count-cookie sid", true), ("count-cookie PHPSESSID", false)]
    {
        let (code, _, err) = check(&scratch, format!("public /blog/*\n{rule}\n"));
        assert_eq!((code, err.contains("regardless of PHPSESSID")), (Some(0), warns), "{err}");
    }
}
