# shellcheck shell=bash
# Breaks the table in one place at a time: a unit test of the crate must fail.

# broken NAME TEST FILE PERL [FILE PERL]...: with each FILE changed by its PERL, TEST must fail.
broken() { control "$1" onceflight "${@:2}"; }

# The state machine.
broken overtaken-lead-still-settles table::flight::tests::while_the_lead_of_a_late_leader_is_on_offer src/table/flight.rs \
    's/(doubtful: [^,]*,)(\s*\.\.Self::begun)/$1\n leader: self.leader.or(Some(id)),$2/'
broken renewal-leaves-the-offer table::flight::tests::while_the_lead_of_a_late_leader_is_on_offer src/table/flight.rs \
    's/Self \{ offered: None, until, lapsed: false, \.\.self \}/Self { until, lapsed: false, ..self }/'
broken lapsed-offer-not-passed-on table::flight::tests::an_offer_passes_on_when_its_time_is_up src/table/flight.rs \
    's/queue\.len\(\) == 1 && queue/queue.len() < 9 \&\& queue/'
broken renewal-not-seen-by-the-alarm table::flight::tests::while_a_leader_works src/table/flight.rs \
    's/\(FlightEvent::Time, _\) if !ended =>/(FlightEvent::Time, _) if false =>/'
broken anyone-recovers table::flight::tests::under_hold_the_first_follower_that_recovers_leads src/table/policy.rs \
    's/(fn may_lead\b.*?\|\| )self\.takes_over\(recovers\)/$1(recovers || !recovers)/s'
broken unknown-line-not-dismissed table::flight::tests::on_lease_expired_hold src/table/flight.rs \
    's/self\.withdrawn\(around\.now\)\.answered\(answer\)/self.withdrawn(around.now).stays(ToCaller::Done)/'
broken orphan-kept-after-close table::flight::tests::a_closed_table_keeps_no_flight_without_a_leader src/table/flight.rs \
    's/ \|\| around\.closed//'
broken cancel-promotes-under-fail-all table::flight::tests::on_cancel_fail_all src/table/flight.rs \
    's/if !policy\.promotes\(\)/if false/'
broken lost-leader-forgotten table::flight::tests::after_a_cancel_the_key_is_vacant_unless_an_earlier_leader_was_lost src/table/flight.rs \
    's/self\.doubtful \|\| reason == Reason::Lost/self.doubtful/'
broken forgotten-flight-has-a-successor table::flight::tests::nobody_succeeds_the_leader_of_a_forgotten_flight src/table/flight.rs \
    's/(\(FlightEvent::Cancel \| FlightEvent::Abandon, _\)) if self\.forgotten/$1 if false/'
broken held-flight-makes-room table::flight::tests::on_lease_expired_hold src/table/flight.rs \
    's/self\.forgotten \|\| policy\.takes_over\(false\)/true/'
broken offer-to-a-sleeper-ends table::flight::tests::a_thread_that_blocks_has_its_offer_for_ever src/table/flight.rs \
    's/if queue\.blocks\(to\)/if false/'

# Alarms.
broken promoted-lease-not-watched table::table::tests::the_lease_of_every_leader_is_watched_if_somebody_follows src/table/table.rs \
    's/let waited_for = !over && /let waited_for = !over \&\& flight.attempt() == 1 \&\& /'

# Forks.
broken parked-among-the-parents-threads platform::sync::tests::threads_of_a_child_wait_for_each_other src/platform/sync.rs \
    's/if fork::generation\(\) == 0 \{ self\.0\.lock\(\)/if true { self.0.lock()/'

# Numbers.
broken fence-of-the-leads-number table::settle::tests::fences_grow_where_a_shard_has_used_up_its_numbers src/table/settle.rs \
    's/LAST\.fetch_add\(1, Ordering::Relaxed\) \+ 1/lead.get()/'
broken fence-with-the-keys-hash table::settle::tests::keys_have_consecutive_fences src/table/settle.rs \
    's/LAST\.fetch_add\(1, Ordering::Relaxed\) \+ 1/lead.get()/'
broken thread-numbers-begin-anew platform::thread::tests::no_two_threads_have_one_number_when_they_are_used_up src/platform/thread.rs \
    's/number\.checked_add\(1\)/Some(number.wrapping_add(1))/'

# What a write changes.
broken shared-own layers::coalesce::changes::tests::a_write_concerns_its_path_those_above_it_and_its_caller \
    src/layers/coalesce/changes.rs 's/credentials\.chain\(.*?cookies\)\)/credentials/'

# What a request's body means.
broken same-token-counts http::payload::tests::forms_count_by_their_fields src/http/payload/left_out.rs 's/    "_token",/    "_tokens",/'
broken same-file-without-type http::payload::tests::uploads_count_by_their_parts src/http/payload/form.rs \
    's/in &headers \{/in \&headers[..1] {/'
broken same-rows-mixed http::payload::tests::the_order_of_fields_counts_where_a_server_reads_it src/http/payload/fields.rs \
    's/end = end\.max\(\*last\)/end = end.max(at)/'
broken same-last-name-wins http::payload::tests::what_json_leaves_open_counts_by_its_bytes src/http/payload/json.rs \
    's/order\(&pair\[0\], &pair\[1\]\)\.is_eq\(\)/false/'
broken same-text-is-a-number http::payload::tests::numbers_are_exact_decimals src/http/payload/mod.rs \
    's/is_json\.then/(is_json || true).then/'
broken same-packed-without-end http::payload::tests::packed_bodies_count_by_what_they_have src/http/payload/unpack.rs \
    's/\(decoder\.total_in\(\) == body\.len\(\) as u64\)/(true)/'
