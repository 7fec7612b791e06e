//! From the first claim until this process leads, or has shown another one's result.
//!
//! A follower claims again when the store has news, when the leader's lease should have ended, and once a second. Each claim names the
//! first lead that it has met, so it gets that result even if the result doesn't stay. Meanwhile it shows the leader's spool, if there is one.

use std::thread;
use std::time::{Duration, Instant};

use onceflight::store::{
    Claim, Claimed, Grant, Heard, Held, News, Record, RecordKey, RecordState, Release, Token,
};
use onceflight::{Error, ErrorKind, Response};

use super::exit::{self, Exit, is_watched, say};
use super::lead::{self, Granted};
use super::options::Options;
use super::output::Screen;
use super::record::{Outcome, Run};
use super::retry::ConnectRetry;
use super::spool::SpoolReader;
use super::wait_timer::WaitTimer;
use super::{STORE_TIMEOUT, Slot, after};
use crate::command;

/// How often a follower reads a spool.
const TICK: Duration = Duration::from_millis(20);
const SELDOM: Duration = Duration::from_secs(1);

/// The scope of the records that say who drops a result.
const DROPPING: &str = "onceflight-run: dropping";

/// What a claim has come to.
enum Step {
    Lead(Granted),
    Again(Duration),
}

/// Why this process doesn't lead.
pub enum NoLead {
    /// The store doesn't answer. [`for_lead`] returns this only if it knows of no run.
    StoreAway(Error),
    /// Another process has run the job or is running it, or the job mustn't be run.
    Exit(Exit),
}

impl From<Error> for NoLead {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::Store | ErrorKind::Timeout => Self::StoreAway(error),
            _ => Self::Exit(Exit::own(error)),
        }
    }
}

impl From<std::io::Error> for NoLead {
    fn from(error: std::io::Error) -> Self {
        Self::Exit(error.into())
    }
}

fn refuse<T>(code: u8, why: impl std::fmt::Display) -> Result<T, NoLead> {
    Err(NoLead::Exit(Exit::new(code, why)))
}

/// This process is to end with the exit code of another one's run.
fn end<T>(code: u8) -> Result<T, NoLead> {
    Err(NoLead::Exit(Exit::silent(code)))
}

pub fn for_lead(
    slot: &Slot,
    options: &Options,
    mut retry: ConnectRetry,
) -> Result<Granted, NoLead> {
    let mut caller = Caller {
        slot,
        options,
        token: Token::draw().map_err(|error| NoLead::Exit(Exit::own(error)))?,
        must_forget: options.anew,
        may_take_over: false,
        following: None,
        run: None,
        spool: None,
        screen: Screen::new()?,
        news: None,
        pause: TICK,
        away_since: None,
        back_since: retry.has_retried().then(Instant::now),
        is_blocked: false,
        reclaim_deadline: None,
        timer: WaitTimer::start(options),
    };
    loop {
        let pause = match caller.claim() {
            Ok(Step::Lead(granted)) => return Ok(granted),
            Ok(Step::Again(pause)) => pause,
            Err(NoLead::StoreAway(error)) if caller.following.is_some() => {
                caller.wait_out(&error)?
            }
            Err(NoLead::StoreAway(error)) => {
                // The retry reuses the token, so it recovers a grant whose response was lost.
                caller.away_since.get_or_insert_with(Instant::now);
                retry.back_off(error).inspect_err(|_| caller.withdraw())?;
                continue;
            }
            Err(exit) => return Err(exit),
        };
        let pause = pause.min(caller.check_timer()?);
        let before = std::time::SystemTime::now(); // it goes on while the machine sleeps
        caller.watch(after(pause))?;
        if before.elapsed().is_ok_and(|took| took > pause.saturating_add(options.lease / 4)) {
            // The leader may have stood still, too. That is as an outage.
            caller.back_since = Some(Instant::now());
        }
    }
}

struct Caller<'c> {
    slot: &'c Slot,
    options: &'c Options,
    token: Token,
    /// `--anew` has yet to invalidate the result of the runs that started before this command.
    must_forget: bool,
    /// The last claim has met a lost run that may be repeated.
    may_take_over: bool,
    /// The epoch of the first lead that it has met.
    following: Option<u64>,
    /// The last run that it has met, and the spool of that run.
    run: Option<Run>,
    spool: Option<SpoolReader>,
    screen: Screen,
    news: Option<Box<dyn News>>,
    /// Until it looks again for a run that hasn't named itself.
    pause: Duration,
    away_since: Option<Instant>,
    back_since: Option<Instant>,
    /// The last claim found no run to follow, but a lost run or an outdated result that this
    /// command may not replace yet.
    is_blocked: bool,
    /// Set while the record of the followed run is missing. Until then, only the run's leader may
    /// claim the key.
    reclaim_deadline: Option<Instant>,
    timer: WaitTimer,
}

impl Caller<'_> {
    /// Invalidates the cached result, or that of the run in progress, for `--anew`.
    ///
    /// A command that may give up on a run in progress leaves that run's result alone, and calls
    /// this again before its next claim.
    fn forget(&mut self) -> Result<(), Error> {
        let Self { slot: Slot { store, key }, options, .. } = *self;
        let is_live = |record: Record| record.lease_left.is_some_and(|left| !left.is_zero());
        let may_give_up = options.skip || options.wait.is_some();
        if may_give_up && store.read(key, self.deadline(STORE_TIMEOUT))?.is_some_and(is_live) {
            return Ok(());
        }
        store.forget(key, self.deadline(STORE_TIMEOUT))?;
        (self.must_forget, self.following, self.spool) = (false, None, None);
        Ok(())
    }

    /// Returns whether the result of a run is valid for this command.
    fn accepts(&self, run: &Run) -> bool {
        !self.options.anew || !self.must_forget && run.has_command_of(self.options)
    }

    /// Returns the deadline for a request to the store, which `--wait` shortens for a follower.
    fn deadline(&self, timeout: Duration) -> Instant {
        after(if self.following.is_some() { self.timer.limit(timeout) } else { timeout })
    }

    /// Enforces `--wait`, and returns the longest pause that the timers allow.
    fn check_timer(&mut self) -> Result<Duration, NoLead> {
        let is_waiting = std::mem::take(&mut self.is_blocked) || self.following.is_some();
        let pause = if is_waiting { self.timer.poll(self.run.as_ref()) } else { Some(SELDOM) };
        if let Some(pause) = pause {
            return Ok(pause);
        }
        if self.away_since.is_some() {
            self.withdraw();
        }
        let wait = humantime::format_duration(self.options.wait.unwrap_or_default());
        let run = named(self.run.as_ref());
        refuse(exit::WAIT_TIMEOUT, format!("timed out after waiting {wait} for {run}"))
    }

    fn claim(&mut self) -> Result<Step, NoLead> {
        let Self { slot: Slot { store, key }, options, .. } = *self;
        if self.must_forget {
            self.forget()?;
        }
        if self.reclaim_deadline.is_some_and(|deadline| Instant::now() < deadline)
            && store.read(key, self.deadline(STORE_TIMEOUT))?.is_none()
        {
            return Ok(Step::Again(SELDOM.min(options.lease / 4)));
        }
        // No leader could renew its lease during an outage. It gets a whole lease to do so afterwards.
        let is_lenient = self.away_since.is_some()
            || self.back_since.is_some_and(|back| back.elapsed() < options.lease);
        let claim = Claim {
            take_over: (std::mem::take(&mut self.may_take_over) || options.anew) && !is_lenient,
            watch: !options.skip,
            following: self.following,
            ..options.claim(self.token)
        };
        // An outage that a lease doesn't survive must be noticed as one.
        let time = if self.following.is_some() {
            STORE_TIMEOUT.min(options.lease / 2)
        } else {
            STORE_TIMEOUT
        };
        // Or the answer is a large result on a slow line.
        let time =
            self.away_since.map_or(time, |away| away.elapsed().clamp(time, STORE_TIMEOUT * 12));
        let claimed = store.claim(key, &claim, self.deadline(time))?;
        let was_away = self.away_since.take().is_some();
        if was_away {
            self.back_since = Some(Instant::now());
            if options.verbose {
                say("the store answers again");
            }
        }
        match claimed {
            Claimed::Lead(grant) => self.lead(&grant, was_away),
            Claimed::Completed(response) => self.show_result(&response),
            Claimed::InProgress { epoch, lease_left } => self.follow(epoch, lease_left),
            Claimed::Unknown if is_lenient => {
                self.is_blocked = true;
                Ok(Step::Again(SELDOM.min(options.lease / 4)))
            }
            Claimed::Unknown => self.after_loss(),
            Claimed::Mismatch => not_ours(),
        }
    }

    fn lead(&mut self, grant: &Grant, was_away: bool) -> Result<Step, NoLead> {
        let Self { slot: Slot { store, key }, options, .. } = *self;
        let held = Held { token: self.token, epoch: grant.epoch };
        let give_back =
            || store.release(key, held, Release::of_withdrawn(grant.attempt), after(STORE_TIMEOUT));
        if let Some(code) = self.show_spool()? {
            let _ = give_back();
            return self.end_with(code);
        }
        let has_waited = self.following.is_some() && !options.anew;
        // A first attempt means that the store has lost the record. Running the job now would stop
        // a healthy leader, so that leader gets one lease to claim the key again.
        if has_waited && grant.attempt == 1 && self.leader_may_reclaim() {
            let _ = give_back()?;
            self.reclaim_deadline = Some(after(options.lease));
            if options.verbose {
                say("the store has lost the job's record; waiting for the leader to restore it");
            }
            return Ok(Step::Again(TICK));
        }
        let at_most_once =
            options.at_most_once || self.run.as_ref().is_some_and(|run| run.at_most_once);
        if has_waited && grant.attempt == 1 && at_most_once {
            let _ = give_back();
            let why = "the store has nothing any more of the run that this command has waited for; check what it has done";
            return refuse(exit::UNKNOWN, why);
        }
        let last = Run::named_in(grant.checkpoint.as_deref());
        // Another run may have begun, and been lost, since `after_loss` has looked.
        if grant.taken_over && self.is_barred_by(last.as_ref()) {
            let _ = give_back();
            return unknown(last.as_ref());
        }
        if was_away {
            // The grant may be that of a claim long ago, whose answer was lost. If it is stale, the heartbeat stops the job.
            let _ = store.renew(key, held, Some(options.lease), after(STORE_TIMEOUT));
        }
        if grant.taken_over || has_waited {
            let last = last.or(self.run.take());
            say(format_args!("takes over: {} has no result", named(last.as_ref())));
        }
        Ok(Step::Lead(Granted { held, is_takeover: grant.taken_over }))
    }

    /// Returns whether the followed run may still be alive, and has not yet had its time to restore
    /// a lost record. The record of a run that `--anew` has invalidated disappears by design.
    fn leader_may_reclaim(&self) -> bool {
        self.reclaim_deadline.is_none()
            && self.run.as_ref().is_some_and(|run| Some(run.epoch) >= self.following)
            && self.spool.as_ref().is_none_or(SpoolReader::has_leader)
    }

    fn show_result(&mut self, response: &Response) -> Result<Step, NoLead> {
        self.end_with_spool()?;
        let Some(Outcome { run, code, output }) = Outcome::decode(response) else {
            return not_ours();
        };
        if !self.accepts(&run) {
            self.must_forget = true;
            return Ok(Step::Again(Duration::ZERO));
        }
        let is_replay = self.following.is_none();
        let is_retried = code != 0 && self.options.retry_failed && !run.at_most_once;
        if is_replay && (is_retried || run.is_before(self.options)) {
            self.is_blocked = !self.drop_result(&run)?;
            return Ok(Step::Again(TICK * 5));
        }
        if self.run.as_ref().is_some_and(|shown| shown.id != run.id) {
            self.screen.begin_anew();
        }
        if is_replay && code == 0 && is_watched(self.options) {
            say(format_args!(
                "replays the cached result of the run on {run}; --anew runs it again"
            ));
        } else if self.options.verbose {
            say(format_args!("shows the result of the run on {run}"));
        }
        if !self.options.no_capture {
            self.screen.show_all(&output)?;
        }
        if is_replay && code != 0 {
            say(format_args!(
                "this failure is the cached result of the run on {run}; --anew runs it again"
            ));
        }
        self.run = Some(run);
        self.end_with(code)
    }

    /// Exits with the code of the run that was shown. If this command's caller expects stdout and
    /// has not received all of it, that code would pass off a partial result as a complete one.
    fn end_with<T>(&self, code: u8) -> Result<T, NoLead> {
        let run = self.run.as_ref().filter(|_| !self.options.no_capture);
        let Some(cause) = run.and_then(|run| self.screen.missing_stdout(run)) else {
            return end(code);
        };
        let remedy = "use --no-capture if only that code matters, or --anew to run the job again";
        refuse(exit::OWN_ERROR, format!("{cause}. The job exited with {code}; {remedy}"))
    }

    /// A result ends with its period, but the clocks of machines differ. So a command of the next period may have to drop it. So may
    /// `--retry-failed`, if a command without it has stored a failure.
    ///
    /// A `forget` that came late would hit the next run. So only one command may forget this result, and only if it isn't about to expire.
    /// Returns whether this command has dropped it.
    fn drop_result(&self, old: &Run) -> Result<bool, Error> {
        let Slot { store, key } = self.slot;
        let enough = STORE_TIMEOUT * 3;
        let claim = command::claim_for(self.token, enough);
        if let Claimed::Lead(_) =
            store.claim(&RecordKey::new(DROPPING, &old.id)?, &claim, after(STORE_TIMEOUT))?
            && let Some(record) = store.read(key, after(STORE_TIMEOUT))?
            && record.epoch == old.epoch
            && record.expires_in.is_none_or(|left| left > enough)
        {
            store.forget(key, after(STORE_TIMEOUT))?;
            return Ok(true);
        }
        Ok(false)
    }

    fn follow(&mut self, epoch: u64, lease_left: Option<Duration>) -> Result<Step, NoLead> {
        let Self { slot: Slot { store, .. }, options, .. } = *self;
        if options.skip {
            if options.verbose {
                let run = self.last_run().ok().flatten();
                say(format_args!("skips: {} is in progress", named(run.as_ref())));
            }
            return end(0);
        }
        let following = *self.following.get_or_insert(epoch);
        let mut pause = lease_left.map_or(SELDOM, |left| SELDOM.min(left + TICK));
        if self.run.as_ref().is_none_or(|run| run.epoch != epoch) {
            match self.last_run()? {
                Some(run) if self.run.as_ref().is_some_and(|known| known.id == run.id) => {
                    // The leader has restored its record under a new epoch.
                    if self.reclaim_deadline.take().is_some() {
                        self.run = Some(run);
                    }
                }
                Some(run) => {
                    self.reclaim_deadline = None;
                    self.end_with_spool()?;
                    self.meet(run, following)?;
                }
                None => {
                    pause = pause.min(self.pause);
                    self.pause = SELDOM.min(self.pause * 2);
                }
            }
        }
        if self.news.is_none()
            && let Ok(news) = store.listen(self.deadline(STORE_TIMEOUT))
        {
            // The run may have ended before the subscription began.
            (self.news, pause) = (Some(news), TICK);
        }
        Ok(Step::Again(pause))
    }

    fn meet(&mut self, run: Run, following: u64) -> Result<(), NoLead> {
        if lead::is_within(&run) {
            let why =
                "this command would wait for the job that has started it; give it another --key";
            return refuse(exit::OWN_ERROR, why);
        }
        self.screen.begin_anew();
        // After `--anew`, the store names a later epoch than that of the run in progress.
        self.spool =
            SpoolReader::open(&run).filter(|_| run.epoch >= following && self.accepts(&run));
        if self.options.verbose {
            say(format_args!("waits for the run on {run}"));
        }
        self.run = Some(run);
        Ok(())
    }

    /// A run was lost. Its record says whether it may be repeated.
    fn after_loss(&mut self) -> Result<Step, NoLead> {
        self.end_with_spool()?;
        let record = self.slot.store.read(&self.slot.key, self.deadline(STORE_TIMEOUT))?;
        let is_lost = |record: &Record| {
            record.state == RecordState::InProgress && record.lease_left == Some(Duration::ZERO)
        };
        let Some(record) = record.filter(is_lost) else { return Ok(Step::Again(TICK)) };
        // A successor that hasn't named itself leaves the bar of the run before it.
        let named = Run::named_in(record.checkpoint.as_deref());
        if self.is_barred_by(named.as_ref()) {
            return unknown(named.as_ref());
        }
        self.may_take_over = true;
        Ok(Step::Again(Duration::ZERO))
    }

    /// Whether this command mustn't take over from a lost run. `None`: that run hasn't named itself.
    fn is_barred_by(&self, lost: Option<&Run>) -> bool {
        let options = self.options;
        let at_most_once = options.at_most_once || lost.is_some_and(|lost| lost.at_most_once);
        at_most_once && !options.anew && !lost.is_some_and(|lost| lost.is_before(options))
    }

    fn last_run(&self) -> Result<Option<Run>, Error> {
        Ok(self
            .slot
            .store
            .read(&self.slot.key, self.deadline(STORE_TIMEOUT))?
            .as_ref()
            .and_then(Run::of))
    }

    /// The store has failed a follower, and may be restarting. Returns how long to wait for the next claim.
    fn wait_out(&mut self, error: &Error) -> Result<Duration, NoLead> {
        if self.options.verbose && self.away_since.is_none() {
            say(format_args!("goes on waiting, though the store is away: {error}"));
        }
        let away = self.away_since.get_or_insert_with(Instant::now).elapsed();
        if away < self.options.outage_timeout()
            || self.spool.as_ref().is_some_and(SpoolReader::has_leader)
        {
            return Ok(SELDOM.min(self.options.lease / 4));
        }
        self.withdraw();
        let run = named(self.run.as_ref());
        refuse(exit::STORE_AWAY, format!("the result of {run} can't be read: {error}"))
    }

    /// A claim whose answer was lost may have been granted. If the store stays away, the lease ends it.
    fn withdraw(&self) {
        let _ = self.slot.store.withdraw(&self.slot.key, self.token, after(SELDOM));
    }

    /// Shows the spool until it is time for the next claim. It returns an exit if the run is over.
    fn watch(&mut self, until: Instant) -> Result<(), NoLead> {
        let id = self.slot.key.id();
        let mut has_news = false;
        loop {
            // Not before the leader has stored the result: our caller's next command would still meet this run.
            if let Some(code) = self.show_spool()?
                && self.spool.as_ref().is_some_and(|spool| spool.is_settled)
            {
                return self.end_with(code);
            }
            if has_news || Instant::now() >= until {
                return Ok(());
            }
            let until = if self.spool.is_some() { until.min(after(TICK)) } else { until };
            let mut hear = |heard| has_news |= heard == Heard::Any || heard == Heard::Record(id);
            match &mut self.news {
                Some(news) => {
                    if news.wait(until, &mut hear).is_err() {
                        self.news = None;
                    }
                }
                None => thread::sleep(until.saturating_duration_since(Instant::now())),
            }
        }
    }

    /// A result in the spool comes before anything that the store says: it is the one we have shown.
    fn end_with_spool(&mut self) -> Result<(), NoLead> {
        self.show_spool()?.map_or(Ok(()), |code| self.end_with(code))
    }

    /// Returns the exit code, if the spool has it.
    fn show_spool(&mut self) -> std::io::Result<Option<u8>> {
        let screen = (!self.options.no_capture).then_some(&mut self.screen);
        self.spool.as_mut().map_or(Ok(None), |spool| spool.show(screen))
    }
}

fn named(run: Option<&Run>) -> String {
    run.map_or_else(|| "an earlier run".into(), |run| format!("the run on {run}"))
}

fn unknown<T>(lost: Option<&Run>) -> Result<T, NoLead> {
    let lost = named(lost);
    let why =
        format!("{lost} has no result, and may have taken effect; check that, then use --anew");
    refuse(exit::UNKNOWN, why)
}

fn not_ours<T>() -> Result<T, NoLead> {
    let why = "another program or a later version has written this job's record; evict it, or use another --key";
    refuse(exit::OWN_ERROR, why)
}
