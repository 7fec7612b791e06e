//! Generates the man page and the shell completions from the command-line definition.
//!
//! `packaging/` contains the generated files, because a cross-compiled program cannot be run on the
//! machine that builds the package. A test in `tests/run/command_line.rs` checks that they are
//! current.

use std::io::{self, Write};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

/// Print a shell completion script
#[derive(Args)]
#[command(after_help = "Example:\n  source <(onceflight completions bash)")]
pub struct CompletionsArgs {
    /// The shell to generate the script for
    shell: Shell,
}

pub fn completions(args: &CompletionsArgs, mut root: Command) -> io::Result<()> {
    // `clap_complete` panics on a write error, so the script is buffered.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "onceflight", &mut script);
    io::stdout().write_all(&script)
}

/// Prints one man page with a section for each subcommand.
pub fn man_page(root: Command) -> io::Result<()> {
    // `clap_mangen` omits the summary of a flag that `-h` hides.
    let show_all = |command: Command| command.mut_args(|arg| arg.hide_short_help(false));
    let mut root = root.disable_help_subcommand(true).mut_subcommands(show_all);
    root.build();
    let mut page = Vec::new();
    // The date is blank to keep the page reproducible. A space is used because an empty string
    // would shift the other fields of the title line.
    let man = Man::new(root.clone()).title("ONCEFLIGHT").date(" ").manual("User Commands");
    man.render_title(&mut page)?;
    // Hyphenation would break URLs and file names.
    Roff::new().control("nh", []).to_writer(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    verbatim(&after_help(&root)).to_writer(&mut page)?;
    for command in root.get_subcommands_mut() {
        let title = format!("ONCEFLIGHT {}", command.get_name().to_uppercase());
        Roff::new().control("SH", [title.as_str()]).to_writer(&mut page)?;
        verbatim(&command.render_usage().to_string()).to_writer(&mut page)?;
        let man = Man::new(command.clone());
        let mut sections = Vec::new();
        man.render_description_section(&mut sections)?;
        man.render_options_section(&mut sections)?;
        page.extend(String::from_utf8_lossy(&sections).replace("\n.SH ", "\n.SS ").bytes());
        verbatim(&after_help(command)).to_writer(&mut page)?;
    }
    // Every rendered fragment repeats the same two-line preamble, which the page needs only once.
    let page = String::from_utf8_lossy(&page);
    let preamble = Roff::new().render();
    write!(io::stdout(), "{preamble}{}", page.replace(&preamble, ""))
}

fn after_help(command: &Command) -> String {
    let text = command.get_after_long_help().or(command.get_after_help());
    text.map_or_default(ToString::to_string)
}

/// Returns a paragraph whose line breaks are preserved, as tables and examples require.
fn verbatim(text: &str) -> Roff {
    let mut roff = Roff::new();
    roff.control("PP", []).control("nf", []);
    for line in text.lines() {
        roff.text([roman(line)]);
    }
    roff.control("fi", []);
    roff
}
