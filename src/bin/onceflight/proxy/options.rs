//! What the command line says.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::time::Duration;

use http::header::{AUTHORIZATION, FORWARDED};
use http::uri::Authority;
use http::{HeaderName, HeaderValue, Method};
use lexopt::prelude::*;
use onceflight::layers::Identity;
use onceflight::layers::internal::Defaults;

use super::backend::Asker;
use super::headers::FORWARDED_FOR;
use crate::amount::{milliseconds, size, time};
use crate::command::{self, Failed};
use crate::text;

/// A reload takes these over. What a recipe has is compared flag by flag.
const RELOADED: &str = "coalesce config count-cookie count-header count-parameter error-page ignore-cookie ignore-header \
                        ignore-parameter ignore-writes public recipe";

/// Each begins with its name in brackets, and with a comment that says what its program needs.
const RECIPES: &str = include_str!("recipes.txt");

#[allow(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub struct ProxyOptions {
    pub backend: Option<String>,
    pub backend_host: Option<HeaderValue>,
    pub backend_http2: bool,
    pub backend_cert: Option<String>,
    pub backend_key: Option<String>,
    pub error_page: Option<String>,
    pub listen: Option<String>,
    pub store: Option<String>,
    pub store_file: Option<String>,
    pub admin: Option<String>,
    pub tls_cert: Option<String>,
    pub tls_key: Option<String>,
    pub forwarded: bool,
    pub via: bool,
    pub observe: bool,
    pub require_key: bool,
    pub strict_keys: bool,
    pub created_then_ok: bool,
    pub replay_all: bool,
    /// `None`: the usual ones.
    pub login_pages: Option<Vec<String>>,
    pub scope_header: HeaderName,
    /// The cookie that says who is logged in. Without one, all together do.
    pub caller_cookie: Option<String>,
    /// Hosts of one service; `*` is any.
    pub aliases: Vec<String>,
    pub ignored_fields: Vec<String>,
    pub old_names: bool,
    pub badges: bool,
    pub unique_keys: bool,
    pub ttl: Duration,
    pub is_ttl_set: bool,
    pub lease: Duration,
    pub at_most_once: bool,
    pub take_over: bool,
    pub identity: Identity,
    pub window: Duration,
    pub apart: Duration,
    /// Without one, requests wait 60 s, and those with a key 30 s; with `created_then_ok`, those with a key don't wait.
    pub wait: Option<Duration>,
    pub backend_timeout: Duration,
    pub client_timeout: Duration,
    pub restart_wait: Duration,
    pub shutdown_delay: Duration,
    pub drain: Duration,
    pub max_body: usize,
    pub max_body_memory: usize,
    pub max_kept: usize,
    /// Without one, there are as many as there are file descriptors for.
    pub max_connections: Option<usize>,
    pub max_in_flight: usize,
    pub verbose: bool,
    pub explain: bool,
    pub log_json: bool,
    pub check: bool,
    pub demo_exit: bool,
    recipes: Vec<&'static str>,
    /// Each flag with its values, as they were written.
    given: BTreeMap<String, Vec<OsString>>,
}

impl Default for ProxyOptions {
    fn default() -> Self {
        Self {
            backend: None,
            backend_host: None,
            backend_http2: false,
            backend_cert: None,
            backend_key: None,
            error_page: None,
            listen: None,
            store: None,
            store_file: None,
            admin: None,
            tls_cert: None,
            tls_key: None,
            forwarded: false,
            via: false,
            observe: false,
            require_key: false,
            strict_keys: false,
            created_then_ok: false,
            replay_all: false,
            login_pages: None,
            scope_header: AUTHORIZATION,
            caller_cookie: None,
            aliases: Vec::new(),
            ignored_fields: Vec::new(),
            old_names: false,
            badges: false,
            unique_keys: false,
            ttl: Defaults::PROXY.keep,
            is_ttl_set: false,
            lease: Duration::from_secs(30),
            at_most_once: false,
            take_over: false,
            identity: Identity::default(),
            window: Duration::ZERO,
            apart: Duration::from_secs(600),
            wait: None,
            backend_timeout: Duration::from_secs(600),
            client_timeout: Duration::from_secs(60),
            restart_wait: Duration::from_secs(10),
            shutdown_delay: Duration::ZERO,
            drain: Duration::from_secs(30),
            max_body: 16 << 20,
            max_body_memory: 1 << 30,
            max_kept: 1 << 30,
            max_connections: None,
            max_in_flight: 65536,
            verbose: false,
            explain: false,
            log_json: false,
            check: false,
            demo_exit: false,
            recipes: Vec::new(),
            given: BTreeMap::new(),
        }
    }
}

impl ProxyOptions {
    pub fn parse(arguments: &[OsString]) -> Result<Self, Failed> {
        let mut options = Self::default();
        options.read(lexopt::Parser::from_args(arguments))?;
        options.store = command::store(options.store.as_ref(), options.store_file.as_ref())?;
        if options.max_connections == Some(0) || options.max_in_flight == 0 {
            return Err(Failed::Usage("nothing could be served within limits of 0".into()));
        }
        if options.max_body_memory < options.max_body.saturating_mul(2).max(1 << 20) {
            let least = "--max-body-memory: it has to be twice --max-body, and 1 MiB, at least";
            return Err(Failed::Usage(least.into()));
        }
        if options.tls_cert.is_some() != options.tls_key.is_some() {
            return Err(Failed::Usage("--tls-cert and --tls-key need each other".into()));
        }
        if options.backend_cert.is_some() != options.backend_key.is_some() {
            return Err(Failed::Usage("--backend-cert and --backend-key need each other".into()));
        }
        if options.at_most_once && options.take_over {
            return Err(Failed::Usage("--at-most-once and --take-over are opposites".into()));
        }
        if let [only] = &options.aliases[..]
            && only != "*"
        {
            let others = format!("--alias {only}: name the other hosts of the service, too");
            return Err(Failed::Usage(others));
        }
        if options.lease.is_zero() {
            return Err(Failed::Usage("--lease: a lease of 0 would be over at once".into()));
        }
        for timeout in [options.backend_timeout, options.client_timeout] {
            if timeout.is_zero() {
                return Err(Failed::Usage("no answer arrives within a timeout of 0".into()));
            }
        }
        Ok(options)
    }

    /// Whether flags that can't be parsed ask for a log in JSON.
    pub fn wants_json(arguments: &[OsString]) -> bool {
        let mut options = Self::default();
        let _ = options.read(lexopt::Parser::from_args(arguments));
        options.log_json
            || arguments.iter().any(|it| it == "--log=json")
            || arguments.windows(2).any(|pair| pair == ["--log", "json"])
    }

    /// The flags that differ in `new`, and that a reload doesn't take over.
    pub fn needs_restart_for(&self, new: &Self) -> Vec<String> {
        let is_reloaded = |flag: &str| RELOADED.split(' ').any(|it| it == flag);
        let differs = |flag: &&String| self.given.get(*flag) != new.given.get(*flag);
        let flags = self.given.keys().chain(new.given.keys()).filter(differs);
        let flags = flags.filter(|flag| !is_reloaded(flag)).map(String::as_str);
        // Its URL may come from a file.
        let flags = flags.chain((self.store != new.store).then_some("store"));
        let mut flags: Vec<_> = flags.map(|flag| format!("--{flag}")).collect();
        flags.sort_unstable();
        flags.dedup();
        flags
    }

    /// Says what recipes have chosen, and what flags do that could show somebody another's page.
    pub fn tell(&self) {
        for (note, flags) in self.recipes.iter().filter_map(|it| it[2..].split_once('\n')) {
            log::info!("the recipe has --{}. {note}", flags.trim_end().replace('\n', " --"));
        }
        for flag in ["ignore-cookie", "ignore-header", "ignore-parameter"] {
            let Some(names) = self.given.get(flag) else { continue };
            let names: Vec<_> = names.iter().map(|name| name.to_string_lossy()).collect();
            log::warn!(
                "--{flag} {}: that may say who asks. Visitors who differ in it share a page only if the backend says \
                 Cache-Control: public, or --public names the page",
                names.join(", ")
            );
        }
        if self.given.contains_key("public") {
            log::warn!(
                "--public: visitors share these pages whatever their PHPSESSID is. If one shows who is logged in, give it \
                 Cache-Control: private, or say --count-cookie PHPSESSID"
            );
        }
    }

    fn read(&mut self, mut arguments: lexopt::Parser) -> Result<(), Failed> {
        while let Some(argument) = arguments.next()? {
            // Borrowed from the parser, and so said once before its value is taken.
            let flag = match argument {
                Long(name) => name.to_owned(),
                Short('h') => "help".into(),
                Short('v') => "verbose".into(),
                other => return Err(other.unexpected().into()),
            };
            let mut ahead = arguments.clone();
            self.given
                .entry(flag.clone())
                .or_default()
                .extend(ahead.values().into_iter().flatten());
            self.set(&flag, &mut arguments).map_err(|error| match error {
                Failed::Usage(why) => Failed::Usage(format!("--{flag}: {why}")),
                other => other,
            })?;
        }
        Ok(())
    }

    fn read_file(&mut self, path: &str) -> Result<(), Failed> {
        let text = text::read(path).map_err(|error| Failed::Usage(format!("{path}: {error}")))?;
        self.read_lines(path, &String::from_utf8_lossy(&text))
    }

    fn read_recipe(&mut self, name: &str) -> Result<(), Failed> {
        let mut recipes =
            RECIPES.split("\n\n").filter_map(|it| it.strip_prefix('[')?.split_once("]\n"));
        let names: Vec<_> = recipes.clone().map(|(name, _)| name).collect();
        let wanted = if name.eq_ignore_ascii_case("woocommerce") { "wordpress" } else { name };
        let Some((_, recipe)) = recipes.find(|(it, _)| it.eq_ignore_ascii_case(wanted)) else {
            return Err(Failed::Usage(format!("{name:?} is none of {}", names.join(", "))));
        };
        self.recipes.push(recipe);
        self.read_lines(name, recipe)
    }

    /// Flags in a file: one a line, with or without its dashes, and its value behind it.
    fn read_lines(&mut self, path: &str, text: &str) -> Result<(), Failed> {
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, value) = line.split_once([' ', '\t', '=']).unwrap_or((line, ""));
            let flag = format!("--{}", name.trim_start_matches('-'));
            let value = Some(value.trim()).filter(|value| !value.is_empty());
            let read = self.read(lexopt::Parser::from_args([&*flag].into_iter().chain(value)));
            read.map_err(|error| match error {
                Failed::Usage(why) => Failed::Usage(format!("{path}, line {number}: {why}")),
                other => other,
            })?;
        }
        Ok(())
    }

    fn set(&mut self, flag: &str, arguments: &mut lexopt::Parser) -> Result<(), Failed> {
        match flag {
            "config" => self.read_file(&arguments.value()?.string()?)?,
            "recipe" => self.read_recipe(&arguments.value()?.string()?)?,
            "backend" => self.backend = Some(arguments.value()?.string()?),
            "backend-host" => {
                let host = arguments.value()?.string()?;
                let is_host =
                    host.parse::<Authority>().is_ok_and(|host| !host.as_str().contains('@'));
                let host = HeaderValue::try_from(host).ok().filter(|_| is_host);
                let wrong = || {
                    Failed::Usage("it is a host without http://, such as api.example.com".into())
                };
                self.backend_host = Some(host.ok_or_else(wrong)?);
            }
            "backend-http2" => self.backend_http2 = true,
            "backend-cert" => self.backend_cert = Some(arguments.value()?.string()?),
            "backend-key" => self.backend_key = Some(arguments.value()?.string()?),
            "error-page" => self.error_page = Some(arguments.value()?.string()?),
            "listen" => self.listen = Some(arguments.value()?.string()?),
            "store" => self.store = Some(arguments.value()?.string()?),
            "store-file" => self.store_file = Some(arguments.value()?.string()?),
            "admin" => self.admin = Some(arguments.value()?.string()?),
            "tls-cert" => self.tls_cert = Some(arguments.value()?.string()?),
            "tls-key" => self.tls_key = Some(arguments.value()?.string()?),
            "forwarded" => self.forwarded = true,
            "via" => self.via = true,
            "observe" => self.observe = true,
            "require-key" => self.require_key = true,
            "strict-keys" => self.strict_keys = true,
            "lenient-keys" => self.strict_keys = false,
            "created-then-ok" => self.created_then_ok = true,
            "scope-header" => self.scope_header = arguments.value()?.parse()?,
            "caller-cookie" => self.caller_cookie = Some(cookie(arguments.value()?.string()?)?),
            "replay-all" => self.replay_all = true,
            "login-pages" => {
                // Several, if there are spaces after the commas.
                let words: Result<Vec<_>, _> = arguments.values()?.map(ValueExt::string).collect();
                let words = words?.join(" ");
                let pages = words.split([',', ' ']).filter(|page| !page.is_empty());
                self.login_pages = Some(pages.map(Into::into).collect());
            }
            "alias" => self.aliases.push(arguments.value()?.string()?),
            "one-host" => self.aliases.push("*".into()),
            "ignore-field" => self.ignored_fields.push(arguments.value()?.string()?),
            "unique-keys" => self.unique_keys = true,
            "old-names" => self.old_names = true,
            "badges" => self.badges = true,
            "ttl" => (self.ttl, self.is_ttl_set) = (arguments.value()?.parse_with(time)?, true),
            "lease" => self.lease = arguments.value()?.parse_with(time)?,
            "at-most-once" | "hold" => self.at_most_once = true,
            "take-over" => self.take_over = true,
            "ignore-header" => {
                let name = arguments.value()?.parse()?;
                self.identity.ignore(name)?;
            }
            "count-header" => self.count(&arguments.value()?.parse()?),
            "ignore-cookie" => self.identity.ignore_cookie(&arguments.value()?.string()?),
            "count-cookie" => self.identity.count_cookie(&arguments.value()?.string()?),
            "ignore-parameter" => self.identity.ignore_parameter(&arguments.value()?.string()?),
            "count-parameter" => self.identity.count_parameter(&arguments.value()?.string()?),
            "public" => self.identity.public(&paths(&arguments.value()?.string()?)?),
            "ignore-writes" => self.identity.ignore_writes(&paths(&arguments.value()?.string()?)?),
            "coalesce" => {
                // Several, if there are spaces after the commas.
                let words: Result<Vec<_>, _> = arguments.values()?.map(ValueExt::string).collect();
                self.identity.coalesce(methods(&words?.join(" ")).map_err(Failed::Usage)?);
            }
            "window-ms" => self.window = arguments.value()?.parse_with(milliseconds)?,
            "apart-ms" => self.apart = arguments.value()?.parse_with(milliseconds)?,
            "wait-ms" => self.wait = Some(arguments.value()?.parse_with(milliseconds)?),
            "backend-timeout-ms" => {
                self.backend_timeout = arguments.value()?.parse_with(milliseconds)?;
            }
            "client-timeout-ms" => {
                self.client_timeout = arguments.value()?.parse_with(milliseconds)?;
            }
            "restart-wait-ms" => self.restart_wait = arguments.value()?.parse_with(milliseconds)?,
            "shutdown-delay-ms" => {
                self.shutdown_delay = arguments.value()?.parse_with(milliseconds)?;
            }
            "drain-ms" => self.drain = arguments.value()?.parse_with(milliseconds)?,
            "max-body" => self.max_body = arguments.value()?.parse_with(size)?,
            "max-body-memory" => self.max_body_memory = arguments.value()?.parse_with(size)?,
            "max-kept" => self.max_kept = arguments.value()?.parse_with(size)?,
            "max-connections" => self.max_connections = Some(arguments.value()?.parse()?),
            "max-in-flight" => self.max_in_flight = arguments.value()?.parse()?,
            "verbose" => self.verbose = true,
            "explain" => self.explain = true,
            "check" => self.check = true,
            "log" => match arguments.value()?.string()?.as_str() {
                "json" => self.log_json = true,
                "text" => self.log_json = false,
                _ => return Err(Failed::Usage("it is text or json".into())),
            },
            "demo-exit" => self.demo_exit = true,
            "help" => return Err(Failed::Help(include_str!("help.txt"))),
            _ => return Err(Failed::Usage("there is no such flag".into())),
        }
        Ok(())
    }

    fn count(&mut self, name: &HeaderName) {
        self.identity.count(name);
        // The proxy adds the client's address to these after requests were compared.
        if [FORWARDED, FORWARDED_FOR].contains(name) {
            self.identity.add(|head| match head.extensions.get::<Asker>() {
                Some(asker) => asker.client.name.as_bytes().to_vec(),
                None => Vec::new(),
            });
        }
    }
}

fn cookie(name: String) -> Result<String, Failed> {
    let beginning = name.strip_suffix('*').unwrap_or(&name);
    if beginning.is_empty() || beginning.contains(['=', ';', ' ', ',', '*']) {
        let wrong =
            format!("{name:?} isn't a cookie's name, such as sessionid, or its beginning and a *");
        return Err(Failed::Usage(wrong));
    }
    Ok(name)
}

/// In a file, quotes may stand around it, as on the command line.
fn paths(pattern: &str) -> Result<String, Failed> {
    let bare = pattern.trim_matches(['\'', '"']);
    if !bare.starts_with(['/', '*']) || !bare.bytes().all(|byte| byte.is_ascii_graphic()) {
        let wrong =
            format!("{pattern:?} isn't a path as in a URL, such as '/blog/*' or /gr%C3%BCn");
        return Err(Failed::Usage(wrong));
    }
    Ok(bare.into())
}

/// A list with commas or spaces, in any case.
fn methods(list: &str) -> Result<Vec<Method>, String> {
    /// Those that can be coalesced.
    const METHODS: [Method; 7] = [
        Method::GET,
        Method::HEAD,
        Method::POST,
        Method::PUT,
        Method::PATCH,
        Method::DELETE,
        Method::OPTIONS,
    ];
    let words = list.split([',', ' ']).filter(|word| !word.is_empty());
    let method = |word: &str| {
        let known = METHODS.into_iter().find(|it| it.as_str().eq_ignore_ascii_case(word));
        known.ok_or_else(|| format!("{word:?} is no method that can be coalesced"))
    };
    let found: Result<Vec<_>, _> = words.map(method).collect();
    match found {
        Ok(none) if none.is_empty() => Err(format!("{list:?} names no method")),
        found => found,
    }
    .map_err(|why| format!("{why}; write, for example, --coalesce get,head,post"))
}
