//! Turns the observations into a file for `--config`, with the figures behind each setting.
//!
//! A *name* is a cookie, header or parameter; `advice.rs` defines the other terms. Ignoring a name
//! affects only public pages, so two rules suffice. A page whose responses differed is never
//! suggested as public. The file suggests ignoring a name, unless the name may be a login cookie or
//! the page usually changed with its value.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use super::advice::{Advice, Findings, Kind, Name, Names, Page};

/// No advice is given with fewer equal response pairs than this.
const MIN_EQUAL_PAIRS: u64 = 3;

/// The number of backend requests that a flag would save, and the numbers of equal and different
/// response pairs.
#[derive(Clone, Copy, Default)]
struct Stats {
    saved: u64,
    equal: u64,
    different: u64,
}

impl fmt::Display for Stats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { saved, equal, different } = self;
        write!(
            f,
            "{saved} requests not coalesced; response pairs: {equal} equal, {different} different"
        )
    }
}

impl Advice {
    /// Returns the suggested settings. `blocking_writes` lists the route of each write, with the
    /// number of GETs that the write prevented from being coalesced.
    pub fn settings(&self, blocking_writes: &[(String, u64)]) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = self.findings.lock().write(&mut text, blocking_writes);
        text
    }
}

impl Findings {
    fn write(&self, text: &mut String, blocking_writes: &[(String, u64)]) -> fmt::Result {
        writeln!(
            text,
            "# Suggested settings for --config. Review them first: they cover only the observed \
             pages."
        )?;
        writeln!(
            text,
            "\n# The figures assume that no page depends on the client's address. If none does, \
             add:\n# coalesce get,head"
        )?;
        let mut names: BTreeMap<&Name, Stats> = BTreeMap::new();
        for (name, info) in &self.names {
            let stats = self.stats(self.pages.values(), |names| self.is_evidence_for(names, name));
            if stats.saved > 0 || info.is_implied || info.is_configured {
                names.insert(name, stats);
            }
        }
        let is_harmless = |name: &&Name| self.reason_to_compare(name, names[*name]).is_none();
        let ignored: Names = names.keys().copied().filter(is_harmless).cloned().collect();
        let paths = self.public(&ignored);
        for (path, stats) in &paths {
            writeln!(text, "\n# {stats}\npublic {path}")?;
        }
        for (name, stats) in names {
            let kind = name.kind.label();
            let bare = &name.text;
            let is_implied = self.names[name].is_implied;
            writeln!(text, "\n# {kind} {bare}: {stats}")?;
            match self.reason_to_compare(name, stats) {
                None if self.names[name].is_configured => writeln!(text, "# Already ignored.")?,
                Some(why) if is_implied && !paths.is_empty() => {
                    writeln!(text, "# Must be compared: {why}.\ncount-{kind} {bare}")?;
                }
                Some(why) => writeln!(text, "# Must be compared: {why}.")?,
                None if is_implied && !paths.is_empty() => {
                    writeln!(text, "# Already ignored on public pages.")?;
                }
                None => writeln!(text, "ignore-{kind} {bare}")?,
            }
        }
        for (route, count) in blocking_writes {
            let path = route.rsplit(' ').next().unwrap_or_default();
            writeln!(
                text,
                "\n# {route} kept {count} requests from being coalesced. If it changes no page, \
                 add:"
            )?;
            writeln!(text, "# ignore-writes {path}")?;
        }
        Ok(())
    }

    /// Returns whether the effect of `name` on a page can be judged from requests that differ in
    /// `names`. The effect cannot be judged if a login cookie also differs, because that cookie
    /// could explain any difference in the page.
    fn is_evidence_for(&self, names: &Names, name: &Name) -> bool {
        let may_be_ignored =
            |other| self.names.get(other).is_some_and(|it| it.reason_to_compare.is_none());
        names.contains(name) && (!may_be_ignored(name) || names.iter().all(may_be_ignored))
    }

    /// Returns the reason why a name must not be ignored.
    fn reason_to_compare(&self, name: &Name, stats: Stats) -> Option<&'static str> {
        // Clients control these names, and each must be a single word in the file.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_word = !name.text.is_empty() && name.text.bytes().all(is_plain);
        // Some differences are tolerated for a cookie, because a cookie can affect one page, such
        // as a cart, and no others. No differences are tolerated for a header or a parameter, which
        // may select the content.
        let tolerated = if name.kind == Kind::Cookie { stats.equal } else { 0 };
        self.names[name]
            .reason_to_compare
            .or((stats.different > tolerated).then_some("the pages differed"))
            .or((stats.equal < MIN_EQUAL_PAIRS).then_some("too few pages were compared"))
            .or((!is_word).then_some("its name contains unusual characters"))
    }

    /// Sums the figures of these pages. Requests count only if `is_relevant` accepts the names in
    /// which they differ.
    fn stats<'p>(
        &self,
        pages: impl IntoIterator<Item = &'p Page>,
        is_relevant: impl Fn(&Names) -> bool,
    ) -> Stats {
        let mut stats = Stats::default();
        for page in pages {
            let split = page.split.iter().filter(|(names, _)| is_relevant(names));
            stats.saved += split.map(|(_, count)| count).sum::<u64>();
            stats.different += u64::from(page.has_overflowed);
            for ((_, positions), count) in
                page.pairs.iter().filter(|((names, _), _)| is_relevant(names))
            {
                let is_equal =
                    positions.as_ref().is_some_and(|positions| positions.is_subset(&self.nonces));
                *if is_equal { &mut stats.equal } else { &mut stats.different } += count;
            }
        }
        stats
    }

    /// Returns whether the compared responses cover every kind of request that `--public` would
    /// coalesce at this page's path.
    fn is_fully_compared(&self, page: &Page, ignored: &Names) -> bool {
        page.names.iter().all(|name| {
            if ignored.contains(name) {
                let has_varied = |names: &Names| names.contains(name) && names.is_subset(ignored);
                return self.stats([page], has_varied).equal > 0;
            }
            // A parameter that is not ignored may select any page of the site.
            name.kind != Kind::Parameter && self.names.get(name).is_some_and(|it| !it.is_configured)
        })
    }

    /// Returns the paths to mark as public, assuming that the names in `ignored` are ignored. A
    /// whole directory qualifies if several of its pages were seen and all were equal.
    fn public(&self, ignored: &Names) -> Vec<(String, Stats)> {
        let stats_of =
            |pages: &[&Page]| self.stats(pages.iter().copied(), |it| it.is_subset(ignored));
        let is_advised = |pages: &[&Page]| {
            let Stats { saved, equal, different } = stats_of(pages);
            let is_equal = equal >= MIN_EQUAL_PAIRS && different == 0;
            let is_fully_compared = pages.iter().all(|page| self.is_fully_compared(page, ignored));
            saved > 0 && is_equal && is_fully_compared && pages.iter().any(|it| it.needs_public)
        };
        let mut folders: BTreeMap<&str, Vec<(&String, &Page)>> = BTreeMap::new();
        // A path that contains `*` is skipped, because `--public` would treat it as a pattern.
        for (path, page) in self.pages.iter().filter(|(it, _)| it.is_ascii() && !it.contains('*')) {
            let folder = path[1..].find('/').map_or("", |end| &path[..end + 2]);
            folders.entry(folder).or_default().push((path, page));
        }
        let mut public = Vec::new();
        for (folder, paths) in folders {
            let pages: Vec<_> = paths.iter().map(|(_, page)| *page).collect();
            let all_compared = pages.iter().all(|page| stats_of(&[page]).equal > 0);
            if !folder.is_empty() && pages.len() > 1 && all_compared && is_advised(&pages) {
                public.push((format!("{folder}*"), stats_of(&pages)));
                continue;
            }
            let advised = paths.into_iter().filter(|(_, page)| is_advised(&[page]));
            public.extend(advised.map(|(path, page)| (path.clone(), stats_of(&[page]))));
        }
        public
    }
}
