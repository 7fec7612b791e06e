//! Turns the observations into a file for `--config`, with the figures behind each setting.
//!
//! An ignored name still matters on pages that are not public. A page that differed is therefore
//! never marked as public, and a name is excluded only if it may be a login or usually changed the
//! page.

use std::collections::BTreeMap;
use std::fmt::{self, Write};

use super::advice::{Advice, Findings, Name, Names, Page};

/// The number of equal response pairs that any advice requires.
const PAIRS: u64 = 3;

/// The requests that a flag would save, and the compared response pairs.
#[derive(Clone, Copy, Default)]
struct Figures {
    saved: u64,
    equal: u64,
    different: u64,
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { saved, equal, different } = self;
        write!(
            f,
            "{saved} requests not coalesced; response pairs: {equal} equal, {different} different"
        )
    }
}

impl Advice {
    /// `parted` lists the routes of writes, with the number of GETs that each kept from joining.
    pub fn settings(&self, parted: &[(String, u64)]) -> String {
        let mut text = String::new();
        // Writing to a string cannot fail.
        let _ = self.findings.lock().write(&mut text, parted);
        text
    }
}

impl Findings {
    fn write(&self, text: &mut String, parted: &[(String, u64)]) -> fmt::Result {
        writeln!(
            text,
            "# Suggested settings for --config. Review them first: they cover only the observed \
             pages."
        )?;
        let mut names: BTreeMap<&Name, Figures> = BTreeMap::new();
        for (name, known) in &self.names {
            let figures = self.figures(self.pages.values(), |names| self.blames(names, name));
            if figures.saved > 0 || known.is_implied || known.is_given {
                names.insert(name, figures);
            }
        }
        let is_harmless = |name: &&Name| self.objection(name, names[*name]).is_none();
        let ignored: Names = names.keys().copied().filter(is_harmless).cloned().collect();
        let paths = self.public(&ignored);
        for (path, figures) in &paths {
            writeln!(text, "\n# {figures}\npublic {path}")?;
        }
        for (name @ (kind, bare), figures) in names {
            let is_implied = self.names[name].is_implied;
            writeln!(text, "\n# {kind} {bare}: {figures}")?;
            match self.objection(name, figures) {
                None if self.names[name].is_given => writeln!(text, "# Already ignored.")?,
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
        for (route, count) in parted {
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

    /// Returns whether a difference in `names` is evidence about `name`. It is not if a login
    /// cookie differs too.
    fn blames(&self, names: &Names, name: &Name) -> bool {
        let is_open = |other| self.names.get(other).is_some_and(|it| it.counts.is_none());
        names.contains(name) && (!is_open(name) || names.iter().all(is_open))
    }

    /// Returns the reason why a name must not be ignored.
    fn objection(&self, name: &Name, figures: Figures) -> Option<&'static str> {
        // Clients control these names, and each must be a single word in the file.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_word = !name.1.is_empty() && name.1.bytes().all(is_plain);
        // A cookie may affect the cart but not the blog, whereas a parameter identifies the page.
        let tolerated = if name.0 == "cookie" { figures.equal } else { 0 };
        self.names[name]
            .counts
            .or((figures.different > tolerated).then_some("the pages differed"))
            .or((figures.equal < PAIRS).then_some("too few pages were compared"))
            .or((!is_word).then_some("its name contains unusual characters"))
    }

    /// Sums the figures of these pages, for the requests whose differences satisfy `matter`.
    fn figures<'p>(
        &self,
        pages: impl IntoIterator<Item = &'p Page>,
        matter: impl Fn(&Names) -> bool,
    ) -> Figures {
        let mut figures = Figures::default();
        for page in pages {
            let split = page.split.iter().filter(|(names, _)| matter(names));
            figures.saved += split.map(|(_, count)| count).sum::<u64>();
            figures.different += u64::from(page.is_unclear);
            for ((_, spots), count) in page.pairs.iter().filter(|((names, _), _)| matter(names)) {
                let is_equal = spots.as_ref().is_some_and(|spots| spots.is_subset(&self.nonces));
                *if is_equal { &mut figures.equal } else { &mut figures.different } += count;
            }
        }
        figures
    }

    /// Returns whether a page's pairs cover everything that `--public` would share at its path.
    fn is_known(&self, page: &Page, ignored: &Names) -> bool {
        page.names.iter().all(|name| {
            if ignored.contains(name) {
                let has_varied = |names: &Names| names.contains(name) && names.is_subset(ignored);
                return self.figures([page], has_varied).equal > 0;
            }
            // A parameter that is not ignored may select any page of the site.
            name.0 != "parameter" && self.names.get(name).is_some_and(|it| !it.is_given)
        })
    }

    /// Returns the paths to mark as public if those names are ignored. A whole directory qualifies
    /// if several of its pages were seen and all were equal.
    fn public(&self, ignored: &Names) -> Vec<(String, Figures)> {
        let of = |pages: &[&Page]| self.figures(pages.iter().copied(), |it| it.is_subset(ignored));
        let is_advised = |pages: &[&Page]| {
            let Figures { saved, equal, different } = of(pages);
            let is_equal = equal >= PAIRS && different == 0;
            let is_known = pages.iter().all(|page| self.is_known(page, ignored));
            saved > 0 && is_equal && is_known && pages.iter().any(|it| it.needs_public)
        };
        let mut folders: BTreeMap<&str, Vec<(&String, &Page)>> = BTreeMap::new();
        // A `*` in a path would be a pattern.
        for (path, page) in self.pages.iter().filter(|(it, _)| it.is_ascii() && !it.contains('*')) {
            let folder = path[1..].find('/').map_or("", |end| &path[..end + 2]);
            folders.entry(folder).or_default().push((path, page));
        }
        let mut public = Vec::new();
        for (folder, paths) in folders {
            let pages: Vec<_> = paths.iter().map(|(_, page)| *page).collect();
            let all_compared = pages.iter().all(|page| of(&[page]).equal > 0);
            if !folder.is_empty() && pages.len() > 1 && all_compared && is_advised(&pages) {
                public.push((format!("{folder}*"), of(&pages)));
                continue;
            }
            let advised = paths.into_iter().filter(|(_, page)| is_advised(&[page]));
            public.extend(advised.map(|(path, page)| (path.clone(), of(&[page]))));
        }
        public
    }
}
