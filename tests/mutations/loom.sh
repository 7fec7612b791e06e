# shellcheck shell=bash
# Mutation tests for memory orderings. Each must make the named model of tests/loom fail.

# mutate NAME MODEL FILE PERL [FILE PERL]: MODEL must fail after each PERL substitution is applied to its FILE.
mutate() { mutation "$1" orderings "${@:2}"; }

# Wake-ups of shared work. Most of these look like optimisations that save a write.
repeated=shared_work::work_sees_what_preceded_a_repeated_wakeup
mutate repeated-wakeup-only-loads $repeated src/table/flight/task_waker.rs \
    's/if (!self\.is_woken\.swap\(true)/if !self.is_woken() \&\& $1/'
mutate wakeup-taken-by-a-store $repeated src/table/flight/task_waker.rs \
    's/self\.is_woken\.swap\(false, Ordering::AcqRel\)/self.is_woken() \&\& { self.is_woken.store(false, Ordering::Release); true }/'
backstop=shared_work::backstop_sees_the_wakeup_that_relies_on_it
mutate pending-backstop-only-loaded $backstop src/table/flight/task_waker.rs \
    's/if (!self\.has_backstop\.swap\(true)/if !self.has_backstop.load(Ordering::Acquire) \&\& $1/'
mutate backstop-cleared-by-a-store $backstop src/table/flight/task_waker.rs \
    's/has_backstop\.swap\(false, Ordering::AcqRel\)/has_backstop.store(false, Ordering::Release)/'
mutate wakeup-checked-before-the-future-is-returned shared_work::scoped_follower_finishes_the_work_of_a_dropped_leader \
    src/table/flight/work.rs \
    's/(\*self\.stage\.lock\(\) = stage;.*?else if )self\.is_woken\(\)/let is_woken = self.is_woken();\n$1is_woken/s'

# Async followers. Each event is missed if `is_waiting_in` reads it before it takes the waker's lock.
for event in result:task_receives_the_result offer:task_receives_the_offer timeout:task_times_out restart:task_restarts_its_request; do
    mutate "${event%:*}-read-before-the-lock" "async_followers::${event#*:}" src/table/flight/waiters.rs \
        's/let will_wake = (.*?);\s*will_wake\s*&&(.*?has_timed_out\(\))/$2 \&\& $1/s'
done
mutate timed-out-follower-shares async_followers::task_is_counted_as_either_timed_out_or_shared src/table/follower.rs \
    's/if has_outcome \{/if has_outcome || self.has_outcome() {/'

# Blocking followers. The first mutation weakens the models' substitute for `OnceCell`, whose orderings the table needs.
mutate outcome-published-relaxed blocking_followers::follower_or_hit_sees_the_effects_of_the_work src/platform/sync.rs \
    's/is_set\.store\(true, Ordering::Release\)/is_set.store(true, Ordering::Relaxed)/'
mutate asleep-read-before-the-lock blocking_followers::one_of_two_followers_takes_over_and_sees_the_cancelled_attempt \
    src/table/flight/waiters.rs \
    's/let asleep = \{(.*?)state\.asleep\.load\(Ordering::Relaxed\)/let was_asleep = state.asleep.load(Ordering::Relaxed);\nlet asleep = {$1was_asleep/s'
mutate dismissed-follower-times-out blocking_followers::timeout_races_with_completion src/table/follower.rs \
    's/(if self\.table\.leave\(.*?has_waited\))/$1 || late/'
mutate closed-read-before-the-lock blocking_followers::close_races_with_a_new_follower src/table/engine/begin.rs \
    's/(let mut shard = self\.shards\.lock\(hash\);\s*if )self\.is_closed\(\)/let closed = self.is_closed();\n$1closed/'

# The times at which searches are due.
mutate earliest-loss-reset-after-the-search searches::search_for_capacity_misses_no_lost_flight src/table/engine/maintenance.rs \
    's/(self\.earliest_loss\.store\(NEVER, Ordering::Relaxed\);)(.*?)(if found\.is_some\(\) \{\s*self\.note_possible_loss)/$2$1\n$3/s'
mutate earliest-expiry-reset-after-the-sweep searches::sweep_misses_no_concurrent_insertion src/table/storage/window.rs \
    's/(self\.earliest_expiry\.store\(NEVER, Ordering::Relaxed\);)(.*?)(self\.earliest_sweep\.store)/$2$1\n$3/s'

# mutate_count NAME MODEL PERL: like `mutate`, for the reference count of a response.
mutate_count() { mutation "$1" reference_count "$2" src/response.rs "$3"; }

destroyed=last_reference_destroys_the_object_after_every_use
mutate_count decrement-relaxed $destroyed 's/fetch_sub\(1, Ordering::Release\)/fetch_sub(1, Ordering::Relaxed)/'
mutate_count last-decrement-acquires-nothing $destroyed 's/ref_count\.load\(Ordering::Acquire\);//'
mutate_count only-reference-acquires-nothing $destroyed 's/if ref_count\.load\(Ordering::Acquire\)/if ref_count.load(Ordering::Relaxed)/'
mutate_count rewrite-acquires-nothing rewrite_follows_the_last_reader 's/(!fits.*?)Ordering::Acquire/$1Ordering::Relaxed/'
