# shellcheck shell=bash
# Mutation tests for the session table: each mutation must make the named test fail.

# mutate NAME TEST FILE PERL: TEST must fail after the PERL substitution is applied to
# src/session/FILE.
mutate() { mutation "$1" session "$2" "src/session/$3" "$4"; }

mutate time-goes-back expiry::log_time_never_decreases expiry.rs 's/self\.clock\.max\(now_ms\)/now_ms/'
mutate time-expires-late expiry::session_expires_exactly_at_timeout expiry.rs \
    's/self\.clock >= due &&/self.clock > due \&\&/'
mutate time-ends-what-is-to-stay expiry::max_timeout_never_expires expiry.rs 's/ && due != u64::MAX//'
mutate time-next-expiry-missed expiry::next_expiry_is_correct_after_removal mod.rs \
    's/self\.next_expiry = self\.next_expiry\.min\(self\.expiry\(self\.clock\)\);//'
skips_expiry() {
    mutate "time-skips-expiry-$1" expiry::every_change_expires_sessions_first "$2" \
        "s/(pub fn $1\(.*?)self\.advance\(now_ms\);/\$1let _ = now_ms;/s"
}
for method in register keep_alive; do skips_expiry $method mod.rs; done
skips_expiry begin execute.rs
skips_expiry expire expiry.rs

mutate use-unordered expiry::least_recently_used_is_evicted_first lru.rs 's/if self\.newest != slot \{/if false {/'
mutate use-untimed expiry::every_use_resets_timeout lru.rs 's/session\.last_used = now;/let _ = now;/'
mutate use-newest-goes expiry::least_recently_used_is_evicted_first mod.rs \
    's/self\.lru\.oldest\(\)( else \{ break \};\s+if self\.limits\.refuse_when_full)/self.lru.newest()$1/'
mutate use-unbounded peers::dragonboat_lru_evicts_in_order mod.rs 's/self\.lru\.len\(\) >= self\.limits\.max_sessions as usize/false/'
mutate use-of-a-refusal-uncounted begin::rejected_request_updates_time_use_and_ack execute.rs \
    's/let session = self\.lru\.touch\(slot, self\.clock\);/self.lru.get(slot).lookup(request.seq, window)?;\n$&/'

mutate session-unfenced registration::new_nonce_starts_empty_session incarnation.rs \
    's/(it if self\.count_of\(it\) < session\.count) => Err\(.*?\),/$1 => Ok(()),/'
mutate session-of-the-future registration::unissued_incarnation_is_expired incarnation.rs \
    's/_ => Err\(ErrorKind::Expired\.into\(\)\)/_ => Ok(())/'
mutate session-nonce-unread registration::new_nonce_starts_empty_session mod.rs \
    's/is_some_and\(\|it\| it\.get\(\) == nonce\)/is_some()/'
mutate session-nonce-unknown registration::same_nonce_returns_same_session mod.rs \
    's/is_some_and\(\|it\| it\.get\(\) == nonce\)/is_some_and(|_| false)/'
mutate session-number-again registration::incarnations_are_unique mod.rs \
    's/self\.incarnations\.count \+= 1;/self.incarnations.count = self.lru.len() as u64 + 1;/'
mutate session-begins-anywhere implicit::only_first_request_creates_session mod.rs 's/0 => seq == 1/0 => seq > 0/'
mutate session-of-a-stranger implicit::registration_fences_implicit_session incarnation.rs \
    's/0 if session\.nonce\.is_none\(\) => Ok/0 => Ok/'
mutate session-unregistered-stays registration::unregister_removes_session_and_replies mod.rs \
    's/(pub fn unregister\(.*?)self\.remove\(slot\);/$1let _ = slot;/s'
mutate session-name-too-long registration::names_are_arbitrary_bytes_up_to_max_length errors.rs \
    's/name\.len\(\) <= MAX_NAME/name.len() <= MAX_NAME + 1/'

mutate window-floor-falls window::floor_never_decreases client.rs 's/self\.floor \+= acknowledged;/if to > 0 { self.floor = to; }/'
mutate window-ack-unread window::acks_move_window execute.rs 's/session\.raise_floor\(ack\)/session.raise_floor(ack.min(1))/'
mutate window-ack-of-the-future window::ack_is_exclusive request.rs \
    's/ && ack <= seq;/ \&\& ack <= seq + 1;/'
mutate window-one-more window::window_accepts_gaps_and_any_order client.rs \
    's/offset >= u64::from\(window\)/offset > u64::from(window)/'
mutate window-stale-gets-the-latest window::stale_seq_never_gets_later_response client.rs \
    's/seq\.checked_sub\(self\.floor\)\.ok_or\(ErrorKind::SeqStale\)\?/seq.saturating_sub(self.floor);\nlet seq = seq.max(self.floor)/'
mutate window-keeps-what-is-acknowledged window::ack_beyond_window_empties_it client.rs \
    's/self\.ring\.take\(seq\)/self.ring.get(seq).cloned()/'
mutate window-forgets-as-it-grows window::growing_ring_retains_replies ring.rs \
    's/slots\[index\(seq, len\)\] = self\.take\(seq\);/let _ = (seq, \&mut slots);/'
mutate window-stands-still implicit::window_slides_with_highest_seq execute.rs 's/0 if session\.nonce\.is_none\(\) =>/0 if false =>/'
mutate window-follows-for-all implicit::registered_window_does_not_slide execute.rs 's/0 if session\.nonce\.is_none\(\) =>/0 =>/'
mutate window-number-zero window::seq_excludes_zero_and_max request.rs 's/\(1\.\.u64::MAX\)\.contains/(0..u64::MAX).contains/'

mutate payload-none-is-any window::same_seq_with_different_digest_conflicts reply.rs \
    's/if self\.digest\(\) == label\(digest\)/if digest.is_none() || self.digest() == label(digest)/'
mutate payload-after-the-response begin::checks_run_in_documented_order reply.rs 's/if self\.digest\(\) == label\(digest\)/self.response()?;\n$&/'

mutate limit-executed-again limits::oversized_response_becomes_tombstone open_request.rs \
    's/session\.put\(seq, SessionReply::tombstone\(.*?\)\);/let _ = (session, seq, status, digest);/'
mutate limit-tombstone-replayed limits::oversized_response_becomes_tombstone reply.rs 's/if self\.is_tombstone\(\)/if false/'
mutate limit-session-unbounded limits::response_beyond_session_limit_becomes_tombstone open_request.rs \
    's/\|\| len > limits\.max_session_bytes\S*\n//'
mutate limit-unbounded limits::max_bytes_evicts_sessions_in_lru_order execute.rs \
    's/while self\.bytes > self\.limits\.max_bytes/while false/'
mutate limit-bytes-of-the-gone limits::response_bytes_matches_cached_responses mod.rs 's/self\.bytes -= session\.bytes\(\);//'
mutate limit-bytes-of-the-acknowledged limits::response_bytes_matches_cached_responses execute.rs 's/self\.bytes -= freed;/let _ = freed;/'

open_to() {
    mutate "open-to-$1" open_request::other_changes_are_rejected_without_effect "$2" "s/(pub fn $1\(.*?)self\.check_no_open_request\(\)\?;/\$1/s"
}
for method in register keep_alive unregister; do open_to $method mod.rs; done
open_to begin execute.rs
open_to expire expiry.rs
mutate open-to-a-snapshot open_request::other_changes_are_rejected_without_effect snapshot.rs 's/self\.check_no_open_request\(\)\?;//'
mutate open-to-a-save open_request::other_changes_are_rejected_without_effect save.rs 's/self\.check_no_open_request\(\)\?;//'
mutate open-forgotten-by-a-panic open_request::panic_leaves_request_open open_request.rs 's/self\.0\.open\(self\.1\);//'
mutate open-recorded-under-another-number open_request::record_requires_matching_request execute.rs 's/open\.seq == request\.seq/open.seq > 0/'
mutate open-recorded-by-another-life open_request::record_requires_matching_request execute.rs 's/&& open\.incarnation == request\.incarnation//'
mutate open-recorded-by-another-client open_request::record_requires_matching_request execute.rs \
    's/&& self\.lru\.get\(open\.slot\)\.belongs_to\(request\.client\)//'

mutate format-unordered snapshot::sessions_are_written_in_lru_order snapshot.rs \
    's/sessions\.sort_unstable_by_key.*?;/sessions.reverse(); sessions.reverse();/'
mutate format-seal-unread snapshot::flipped_bits_are_detected codec.rs 's/if checksum\.bytes\(\) != \*found/if false/'
mutate format-version-unread forged::future_version_is_reported codec.rs \
    's/\(VERSION \| VERSION_WITH_FLAGS\) => Ok/1..=99 => Ok/'
mutate format-more-than-all snapshot::truncated_or_extended_snapshot_is_rejected snapshot.rs \
    's/if !from\.is_empty\(\)/if false/; s/verified_with_header\(bytes\)/verified_with_header(\&bytes[..bytes.len().min(861)])/'
mutate format-registrations forged::extreme_counters_do_not_overflow codec.rs 's/if count >= MAX_COUNTER/if false/'
mutate format-limits-unread forged::invalid_table_fields_are_rejected codec.rs 's/limits\.check\(\)\.map_err.*?;//'
mutate format-bytes-of-all forged::invalid_table_fields_are_rejected snapshot.rs 's/if self\.bytes > self\.limits\.max_bytes/if false/'
accepts() {
    mutate "format-accepts-$1" "forged::invalid_$2_fields_are_rejected" codec.rs "$3"
}
accepts incarnation-zero session 's/session\.count == 0 \|\| //'
accepts incarnation-to-come session 's/ \|\| session\.count > incarnations\.count/ || incarnations.count == u64::MAX/'
accepts use-to-come table 's/session\.last_used > \*clock/*clock == 0/'
accepts floor-zero session 's/floor == 0 \|\| //'
accepts reply-twice session 's/offset < min_offset \|\| //'
accepts reply-past-the-window session 's/offset >= limits\.window\.into\(\) \|\| //'
accepts reply-past-the-end session 's/ \|\| u64::MAX - floor <= offset//'
accepts reply-of-any-kind session 's/kind & !\(DIGEST \| TOO_LARGE\) != 0/false/'
accepts reply-of-any-length table 's/u64::from\(len\) > limits\.max_response_len/false/'
accepts session-of-any-length table 's/if reply\.data\(\)\.len\(\).*? \{/if false {/'
mutate format-use-unordered forged::sessions_out_of_lru_order_are_rejected snapshot.rs 's/session\.last_used < previous/false/'
mutate format-client-twice forged::invalid_session_fields_are_rejected snapshot.rs \
    's/if self\.lru\.find\(session\.client\(\)\)\.is_some\(\)/if false/'

mutate rows-of-the-gone-stay rows::removed_sessions_lose_their_rows save.rs 's/to\.delete_session\(client\.get\(\)\)\?;//'
mutate rows-unchanged-are-written rows::save_writes_only_changed_rows save.rs \
    's/if let Some\(changes\) = &mut self\.changes \{\s+changes\.clear\(\);\s+\}//'
mutate rows-change-unnoticed rows::save_writes_only_changed_rows mod.rs 's/changes\.mark_changed\(slot\);/let _ = slot;/g'
mutate rows-lost-by-a-failure rows::failed_save_is_completed_by_next save.rs \
    's/for &slot in &changes\.slots \{/for slot in std::mem::take(\&mut changes.slots) {/'
mutate rows-in-their-own-order rows::saved_table_loads_identically save.rs 's/rows\.sort_by_key.*?;//'
mutate rows-stamps-anew rows::loaded_table_saves_only_new_changes save.rs \
    's/self\.restore_stamp\(stamp\)\?;/let _ = stamp;/; s/stamps\.last\.unwrap_or\(0\)/0/'
mutate rows-uses-to-come rows::overflowing_stamp_is_rejected save.rs 's/if stamp >= MAX_COUNTER/if false/'
mutate rows-of-an-earlier-table rows::rows_of_earlier_table_are_skipped_and_deleted save.rs \
    's/stamp <= stamps\.base_stamp \|\| stamp > last/stamp > last \&\& last == 0/'
mutate rows-missing rows::inconsistent_rows_are_rejected save.rs 's/if found\.len\(\) != header\.sessions as usize/if false/'

mutate node-answers-while-behind node::lagging_leader_does_not_replay_from_old_session peek.rs \
    's/if behind && /if behind \&\& false \&\& /'
mutate node-looks-once node::concurrent_apply_always_completes_submit node.rs 's/let mut outcome = cached_outcome\(\);/let mut outcome = None;/'
mutate node-mark-of-no-digest node::name_ending_in_numbers_does_not_collide node.rs \
    's/entry\.push\(request\.digest\.is_some\(\)\.into\(\)\);//'
mutate node-any-payload-answers node::entry_with_different_payload_does_not_complete_caller node.rs \
    's/entry\.extend_from_slice\(digest\.as_bytes\(\)\);/let _ = digest;/; s/entry\.push\(request\.digest\.is_some\(\)\.into\(\)\);/entry.push(0);/'
mutate node-step-down-wakes-no-caller node::step_down_fails_waiting_callers node.rs \
    's/let proposals = std::mem::take\(&mut \*self\.proposals\.lock\(\)\);\s+drop\(proposals\);/let _ = self;/'
mutate node-everybody-proposes node::duplicates_in_flight_join node.rs \
    's/(let mut request = self\.flights\.request\()flight/let own = [flight, format!("{:?}", std::thread::current().id()).as_bytes()].concat();\n$1\&own/'
mutate node-refusal-is-final node::next_caller_proposes_after_failed_proposal node.rs 's/lead\.cancel\(\)\?;/std::mem::forget(lead);/'
mutate node-stalls-tokio node_on_tokio::submit_lets_a_task_apply_the_log wait.rs \
    's/runtime::block\(deadline, \|\| None, sleep\);/sleep(deadline);/'
mutate node-abandons-running node::running_execution_cannot_be_abandoned node.rs \
    's/if sessions\.executing\.is_some\(\) \{/if false {/'
mutate node-clock-stands-still node::leader_clock_continues_after_log_overtakes_it clock.rs \
    's/\*self = Self::start\(log_ms\);/let _ = log_ms;/'

mutate durable-refusal-counts sqlite::failed_request_is_rolled_back sqlite.rs \
    's/let change = cached_change\.take\(\);/let change = *cached_change;/'
mutate durable-ended-within sqlite::failed_request_is_rolled_back sqlite.rs 's/if transaction\.is_autocommit\(\)/if false/'
mutate durable-in-two-parts sqlite::failed_request_is_rolled_back sqlite.rs \
    's/(let \(status, data\) = execute\(transaction\)\?;)/$1\nlet _ = transaction.execute_batch("COMMIT; BEGIN IMMEDIATE");/'
mutate durable-sessions-unsaved sqlite::retry_after_restart_is_replayed sqlite.rs \
    's/(if transaction\.is_autocommit.*?\n    \}\n)    table\.save\(&mut Rows::new\(&transaction\)\)\?;/$1    let _ = table;/s'
mutate durable-uncommitted sqlite::retry_after_restart_is_replayed sqlite.rs \
    's/(table\.save\(&mut Rows::new\(&transaction\)\)\?;\s+)Ok\(transaction\.commit\(\)\?\)\n\}\n\nfn unsupported_version/$1Ok(transaction.rollback()?)\n}\n\nfn unsupported_version/'
mutate durable-tombstone-rolled-back sqlite::oversized_response_commits_tombstone_and_effects sqlite.rs \
    's/Effect::Changed\(recorded\.map\((.*?)\)\)\n/match recorded { Ok(response) => Effect::Changed(Ok(($1)(response))), Err(error) => Effect::Unchanged(Err(error)) }\n/'
mutate durable-replay-writes sqlite::replay_and_rejection_write_nothing sqlite.rs \
    's/Effect::Unchanged\(Ok\(Applied \{ response, replayed: true \}\)\)/Effect::Changed(Ok(Applied { response, replayed: true }))/'
mutate durable-refusal-forgotten sqlite::rejection_survives_restart sqlite.rs \
    's/stale && changes\.floor_raised/stale \&\& false/'
mutate durable-alone sqlite::two_handles_share_one_file sqlite.rs \
    's/if \*cached_change != Some\(change\)/if cached_change.is_none()/'
mutate durable-limits-unread sqlite_file::different_limits_are_rejected sqlite.rs \
    's/if table\.limits != wanted/if false \&\& table.limits != wanted/'
mutate durable-version-unread sqlite_file::unknown_schema_version_is_rejected sqlite.rs \
    's/Some\(\(VERSION, change\)\)/Some((1..=2, change))/g'
mutate durable-file-replaced sqlite_file::replaced_file_is_not_written sqlite.rs \
    's/registration\.check\(&self\.file\.path\)/Ok(drop(registration.check(\&self.file.path)))/'
mutate durable-forked sqlite_file::forked_child_fails_without_releasing_locks sqlite.rs 's/if !self\.connection\.is_ours\(\)/if false/'
