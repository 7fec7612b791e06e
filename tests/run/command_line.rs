//! Argument parsing, the help texts, and the files that are generated from the flags.

use crate::harness::Site;

#[test]
fn arguments_after_the_job_name_belong_to_the_job() {
    let site = Site::new();
    site.shell("$PROGRAM run printf '%s ' --skip -h -- -v")
        .assert_exit(0, "--skip -h -- -v ")
        .assert_no_stderr();
}

#[test]
fn repeated_flag_overrides_and_value_may_start_with_a_hyphen() {
    let site = Site::new();
    site.shell("$PROGRAM run --key a --key -7 --skip --skip echo first").assert_exit(0, "first\n");
    site.shell("$PROGRAM inspect --key -7 --response").assert_exit(0, "first\n");
}

#[test]
fn short_help_fits_on_one_screen() {
    let site = Site::new();
    for command in ["", "run", "proxy", "check", "inspect", "evict", "purge", "completions"] {
        let help = site.shell(&format!("COLUMNS=80 $PROGRAM {command} -h"));
        let fits = help.out.lines().count() <= 24 && help.out.lines().all(|it| it.len() <= 80);
        assert!(help.status.success() && fits, "{}", help.out);
    }
}

#[test]
fn packaged_man_page_and_completions_are_current() {
    let site = Site::new();
    for (command, file, packaged) in [
        ("man", "onceflight.1", include_str!("../../packaging/onceflight.1")),
        ("completions bash", "completion.bash", include_str!("../../packaging/completion.bash")),
    ] {
        let generated = site.shell(&format!("$PROGRAM {command}")).out;
        assert!(generated == packaged, "run `onceflight {command} >packaging/{file}`");
    }
}

#[test]
fn bash_completes_flags() {
    let site = Site::new();
    let script = "source <($PROGRAM completions bash)
        COMP_WORDS=(onceflight run --no-c) COMP_CWORD=2
        _onceflight onceflight --no-c run
        echo \"${COMPREPLY[@]}\"";
    site.spawn(site.command("a", "bash").args(["-c", script]))
        .end()
        .assert_exit(0, "--no-capture\n");
}
