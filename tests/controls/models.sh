# shellcheck shell=bash
# Breaks the table in one place at a time: a model must fail. (The state machine has unit tests, and controls in units.sh.)

# broken NAME MODEL FILE PERL [FILE PERL]: with each FILE changed by its PERL, MODEL must fail.
broken() { control "$1" schedules "${@:2}"; }

# What is left to do once the shard is unlocked.
broken followers-not-woken settle::complete_is_shared src/table/table.rs \
    's/waiters\.wake_all\(\);//'
broken offer-not-told calls::misheard src/table/table.rs \
    's/waiters\.call\(&state\);/drop((waiters, state));/'
broken offer-by-a-begin-not-told offer::a_late_cancel_disturbs_nobody src/table/begin.rs \
    's/(pub fn begin<.*?)self\.finish\(after\);/$1drop(after);/s'
broken watchers-not-told offer::the_receiver_rings src/table/table.rs \
    's/\.for_each\(\|state\| state\.wake\(\)\)/.for_each(drop)/'
broken drop-does-not-abandon settle::a_panic_is_succeeded src/table/lead.rs \
    's/if table\.settle\(lead, Settle::Abandon\)\.is_err\(\)/if false/'

# Queues.
broken dropped-offer-not-passed-on offer::dropped_while_offered src/table/begin.rs \
    's/(fn leave\b.*?)if entry\.flight\.is_offered_to\(id\)/$1if false/s'
broken offer-ends-with-the-time-of-its-follower offer::offered_while_timing_out src/table/begin.rs \
    's/(fn leave\b.*?)if (entry\.flight\.is_offered_to\(id\))/$1if !timed_out \&\& $2/s'
broken queued-after-leaving offer::dropped_while_offered src/table/begin.rs \
    's/(fn leave\b.*?followers\.0)\.remove\(&id\);/$1.contains_key(&id);/s'
broken offer-has-no-alarm offer::joined_and_renewed_while_lapsing src/table/table.rs \
    's/self\.set_alarm\(entry, effects\.over\);//'
broken offer-accepted-though-taken-back offer::renewed_while_the_offer_is_accepted src/table/begin.rs \
    's/(fn accept\b.*?entry\.)flight\.is_offered_to/$1has_follower/s'
broken follower-with-its-old-number walk::with_takeovers src/table/entry.rs \
    's/follower\.state\.renumber\(id\);//'
broken follower-counted-out-with-an-offer-that-ended walk::with_hold src/table/table.rs \
    's/waiting \+= 1;//'
broken call-not-passed-on calls::misheard src/table/waiters.rs \
    's/(sleepers\.repeated = true;\s*)self\.wakeup\.notify_all\(\);/$1/'
broken cried-once-and-for-all calls::two_calls_at_once src/table/waiters.rs \
    's/sleepers\.repeated = false;//'
broken called-one-leaves-for-another calls::misheard_by_one_that_leaves src/table/waiters.rs \
    's/if for_another && !sleepers\.over/if for_another \&\& !clock::passed(deadline) \&\& !sleepers.over/'
broken number-read-too-early offer::dropped_while_offered src/table/begin.rs \
    's/(fn leave\b.*?)(let mut shard = self\.shards\.lock\(hash\);\s*)(let id = state\.id\(\);)/$1$3\n$2/s'
broken own-offer-taken-for-a-ring settle::a_panic_is_succeeded src/table/follower.rs \
    's/if (let Some\(granted\) = self\.table\.accept\(.*?\) \{\s*return Ok)/if false \&\& $1/'
broken edge-not-published deadlock::a_ring_of_three src/table/deadlock.rs \
    's/edges\.insert\(me, Arc::clone\(leader\)\);//'
broken leader-published-too-early deadlock::cancelled_and_called_again src/table/table.rs \
    's/!matches!\(effects\.reply, ToCaller::Lead\(_\)\)/true/'

# Asynchronous work.
broken woken-while-polled-not-repeated work::left_by_the_caller_that_polls src/table/work.rs \
    's/has_ended \|\| self\.bell\.has_rung\.load\(Ordering::Acquire\)/has_ended/'
broken work-ends-with-any-caller work::left_by_the_caller_that_polls src/table/work.rs \
    's/if state\.callers\.is_empty\(\)/if true/'
broken failure-looked-for-once work::failed_while_others_look src/table/work.rs \
    's/\|ended\| match self\.take_failure\(\)/|ended| match None/'

# Forgotten, and closed.
broken forgotten-flight-visible forget::then_complete src/table/entry.rs \
    's/!self\.flight\.is_forgotten\(\)/true/'
broken retained-after-close close::with_everything_in_flight src/table/settle.rs \
    's/(admits\(weight\)\s*)&& !self\.is_closed\(\)/$1/'
broken closed-asked-before-the-shard-is-locked close::while_joining src/table/begin.rs \
    's/(let mut shard = self\.shards\.lock\(hash\);\s*if )self\.is_closed\(\)/let closed = self.is_closed();\n$1closed/'

# Limits.
broken reservation-leaks bounds::who_does_not_lead_takes_no_place src/table/begin.rs \
    's/(pub fn begin<.*?)(let mut shard = self\.shards\.lock\(hash\);)/$1let _ = key.is_some() \&\& self.parts.take_place(\&mine);\n$2/s'
broken limit-looked-at-then-taken bounds::never_more_than_allowed src/table/threads.rs \
    's/let taken = self\.taken\.fetch_update\(.*?\}\);/let now = self.taken.load(Ordering::Relaxed);\n let fits = now + batch <= self.limit;\n if fits {\n self.taken.store(now + batch, Ordering::Relaxed);\n }\n let taken = fits.then_some(()).ok_or(());/s'
broken place-never-given-back bounds::never_more_than_allowed src/table/threads.rs \
    's/self\.taken\.fetch_sub\(mine\.batch, Ordering::Relaxed\);//'
broken bound-checked-then-taken window::one_makes_room_for_the_other src/table/window.rs \
    's/held\.claimed\.is_none\(\) && self\.add\(&mut held, weight\)/{\n let now = *held;\n drop(held);\n let mut copy = now;\n let fits = self.add(\&mut copy, weight);\n *self.held.lock() = copy;\n fits\n }/'

broken room-held-while-destructors-run window::a_destructor_needs_room_too src/table/settle.rs \
    's/reservation\.settle\(keeps\);/if keeps {\n reservation.settle(true);\n }/' src/table/maintenance.rs \
    's/self\.settle\(false\);/self._evicted.clear();\n self.settle(false);/'

# The window. `before` decides about every replay.
broken replayed-at-its-end window::replay_or_expiry src/platform/clock.rs \
    's/(fn before\b.*?)now\(\) < deadline/$1now() <= deadline/s'
broken found-by-the-walk-forgotten window::a_long_walk src/table/window.rs \
    's/expires => \*next = expires\.min\(\*next\),/_ => *next = NEVER.min(*next),/'
broken walk-begun-too-late shard::kept_during_a_walk src/table/window.rs \
    's/(self\.soonest\.store\(NEVER, Ordering::Relaxed\);)(.*?)(self\.walk_from\.store)/$2$1\n$3/s'
broken walk-ends-after-a-step shard::moved_during_a_walk src/table/window.rs \
    's/\*unseen > 0\n/false\n/'
broken walk-looks-past-the-end shard::moved_during_a_walk src/table/window.rs \
    's/\*unseen = slab\.all\(\)\.len\(\)\.min\(\*unseen\);/if *unseen == usize::MAX {\n *unseen = slab.all().len();\n }/'
broken shard-with-a-response-unmarked window::one_makes_room_for_the_other src/table/window.rs \
    's/marks\.fetch_or\(bit, Ordering::Relaxed\);//'

# Keys that share a shard.
broken moved-response-lost shard::never_lost_and_never_twice src/table/slab.rs \
    's/if (let Some\(moved\) = )/if false \&\& $1/'
broken only-the-first-flight-found shard::never_lost_and_never_twice src/table/entries.rs \
    's/if self\.others\.is_empty\(\)/if true/'
broken only-the-first-flight-reclaimed shard::reclaimed_among_others src/table/entries.rs \
    's/\(start\.\.buckets\)\.chain\(0\.\.start\)/(start..start)/'
