//! Store files that hold more than a URL.

use crate::harness::Site;

const RUN: &str = "$PROGRAM run --store-file onceflight.store echo done";
const OLD_URL: &str = "postgres://shop:sesame@127.0.0.1/old";

/// Returns a site without `ONCEFLIGHT_STORE`, and the URL of a server.
fn site_and_url(server: &str) -> (Site, String) {
    let mut site = Site::over_server(server);
    let url = site.store.take().unwrap();
    (site, url)
}

#[track_caller]
fn assert_rejected(site: &Site, line: &str, code: i32) {
    let ended = site.shell(line);
    assert!(!ended.err.contains("sesame"), "{}", ended.err);
    ended.assert_exit(code, "").assert_stderr("has more than one URL");
}

#[test]
fn second_url_is_rejected_without_its_password() {
    let (site, url) = site_and_url("POSTGRES");
    for second in [url.replace('@', ":sesame@"), "postgres:///shop?password=sesame".into()] {
        for separator in ["\n", "\r\n", " ", ","] {
            site.write("onceflight.store", &format!("{url}{separator}{second}\n"));
            assert_rejected(&site, RUN, 125);
        }
    }
}

#[test]
fn every_source_of_the_url_is_checked() {
    let (site, url) = site_and_url("POSTGRES");
    site.write("onceflight.store", &format!("{url}\n{}\n", url.replace('@', ":sesame@")));
    for line in [
        "CREDENTIALS_DIRECTORY=. $PROGRAM inspect",
        "ONCEFLIGHT_STORE=$(cat onceflight.store) $PROGRAM inspect",
        "$PROGRAM inspect --store \"$(cat onceflight.store)\"",
    ] {
        assert_rejected(&site, line, 2);
    }
}

#[test]
fn blank_lines_around_the_url_are_ignored() {
    let (site, url) = site_and_url("POSTGRES");
    site.write("onceflight.store", &format!("\n{url}\r\n\n"));
    site.shell(RUN).assert_exit(0, "done\n");
}

#[test]
fn redis_ignores_a_url_in_a_comment() {
    let (site, url) = site_and_url("REDIS");
    site.write("onceflight.store", &format!("{url}\n# {}\n", url.replace("//", "//:sesame@")));
    site.shell(RUN).assert_exit(0, "done\n").assert_no_stderr();
}

#[test]
fn sql_stores_ignore_a_url_in_a_comment() {
    for (server, query) in
        [("POSTGRES", ""), ("POSTGRES", "?application_name=jobs"), ("MYSQL", "?charset=utf8mb4")]
    {
        let (site, url) = site_and_url(server);
        for comment in ["\n# ", "\r\n#OLD=", " # "] {
            site.write("onceflight.store", &format!("{url}{query}{comment}{OLD_URL}\n"));
            site.shell(RUN).assert_exit(0, "done\n").assert_no_stderr();
        }
    }
}

#[test]
fn exactly_one_url_must_be_outside_the_comments() {
    let (site, url) = site_and_url("POSTGRES");
    for start in [format!("{url}\n"), format!("{url}\n# The new store:\n"), "# ".into()] {
        site.write("onceflight.store", &format!("{start}{OLD_URL}\n# {OLD_URL}\n"));
        assert_rejected(&site, RUN, 125);
    }
}
