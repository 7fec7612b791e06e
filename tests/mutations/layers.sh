# shellcheck shell=bash
# Breaks the layers of tower in one place at a time, and demands that a test fails for it.

# broken NAME TEST FILE PERL: with FILE of src/layers changed by PERL, TEST must fail.
broken() { mutation "$1" layers "$2" "src/layers/$3" "$4"; }

mutation once-said layers unknown::the_inner_service_says_whether_a_request_was_executed src/http/outcome/settlement.rs \
    's/holds_unanswered && !at_most_once/holds_unanswered && false/'
mutation once-gateway layers unknown::a_gateway_that_got_no_answer_leaves_the_outcome_unknown src/http/rules.rs \
    's/502\.\.=504 \| 520\.\./599/'
mutation once-broken layers unknown::work_whose_success_was_told_isnt_executed_again_if_the_response_breaks_off src/http/outcome/verdict.rs \
    's/\|\| outcome_is_at_end\(\)/|| true/'
broken once-trailers answers::each_answer_says_what_becomes_of_the_key execution.rs 's/trailers: &trailers/trailers: \&trailers[..0]/'
broken once-only answers::each_answer_says_what_becomes_of_the_key idempotency.rs 's/if settings\.at_most_once \{/if false {/'
mutation once-forgotten layers keys::a_proxy_in_front_is_told_what_becomes_of_the_key src/http/outcome/settlement.rs \
    's/request\.recipient\.is_proxy/request.path.is_empty()/'
broken once-coalesced coalesce::writes_that_are_coalesced_are_one_whatever_the_response_says coalesce/registry.rs \
    's/fits && may_share_write/false && may_share_write/'
broken late-cut-off unknown::an_execution_goes_on_when_its_client_leaves background.rs \
    's/background\.client_left\.store\(true.*?;/$& if true { return }/'
broken late-at-the-stop unknown::a_program_can_await_one_of_its_layers background.rs 's/if state\.count == 0 \{(\s+return;)/if true {$1/'
broken late-done-twice unknown::an_execution_that_its_runtime_cuts_off_is_held execution.rs 's/if why\.is_some\(\) \|\| /if /'
broken nested-by-another-axum nested::nor_is_it_with_axum_0_7 mod.rs 's/current\.or_else\(previous\)/current/'
broken nested-by-an-unknown-axum nested::a_version_of_axum_that_is_not_known_gets_no_answers_of_others mod.rs \
    's/!type_name::<B>\(\)\.ends_with\(BODY\)/true/'
mutation grpc-without-a-key layers grpc::a_call_without_a_key_is_passed_on src/http/request/recipient.rs 's/self\.grpc\.is_some\(\)/self.is_proxy/'
mutation cors-key layers keys::a_page_may_send_a_key_where_it_may_send_the_rest src/layers/allow_key.rs 's/!status\.is_success\(\)/true/'
mutation cors-repeated layers keys::no_origin_is_granted_more_than_the_inner_service_does src/http/reply/mod.rs 's/granted == Some\(it\)/!it.is_empty()/'
broken shared-private coalesce::what_isnt_for_sharing_goes_to_one_and_parts_the_others coalesce/sharing.rs \
    's/it\.name == "private"/it.name == "none"/'
broken shared-cookie coalesce::what_isnt_for_sharing_goes_to_one_and_parts_the_others coalesce/sharing.rs \
    's/if headers\.contains_key\(SET_COOKIE\)/if false/'
broken shared-left coalesce::what_isnt_for_sharing_goes_to_nobody_if_its_client_has_left coalesce/reader.rs \
    's/is_senders_only && !has_sender/is_senders_only && false/'
broken shared-old coalesce::a_request_after_a_write_joins_no_older_one coalesce/registry.rs 's/fetch_add\(1, SeqCst\)/fetch_add(0, SeqCst)/'
broken shared-kept window::a_write_ends_what_was_kept coalesce/hints.rs 's/fetch_add\(1, Relaxed\)/fetch_add(0, Relaxed)/'
broken shared-varied visitors::what_browsers_and_gateways_add_counts_if_the_response_says_so coalesce/sharing.rs \
    's/\(_, Relevance::As\(aspect\)\) => Some\(aspect\)/(_, Relevance::As(_)) => Some(Aspects::NONE)/'
broken shared-ignored visitors::what_is_ignored_counts_unless_the_server_says_that_its_page_is_for_all coalesce/sharing.rs \
    's/!is_declared_public\(headers\)/false/'
broken shared-key visitors::a_public_page_is_shared_against_no_store_and_against_nothing_else coalesce/search.rs \
    's/self\.has_key \|= names_key/self.has_key &= names_key/'
broken shared-form visitors::a_page_with_a_key_is_for_the_visitor_who_has_asked coalesce/dispatch.rs 's/if page == Page::WithoutKey/if true/'
broken stream-stampede coalesce::when_a_wait_ends_one_goes_on coalesce/dispatch.rs 's/\.await else \{ continue \}/.await else { break }/'
broken shared-stale window::a_response_is_replayed_as_long_as_it_is_fresh coalesce/sharing.rs 's/lifetime\.saturating_sub\(age\)/lifetime/'
broken stream-last coalesce::the_last_one_that_waits_stays_when_its_time_is_up coalesce/dispatch.rs \
    's/if !self\.readers\.last\(\)\.is_some_and\(FetchReader::is_last\)/if true/'
broken stream-locked readers::a_reader_that_leaves_destroys_nothing_of_others_while_the_fetch_is_locked coalesce/buffer.rs \
    's/self\.dropped\.waker = left\.waker\.take\(\);/drop(left.waker.take());/'
broken stream-ended readers::no_reader_depends_on_another coalesce/reader.rs \
    's/let shared_waker = Waker::from\(Arc::clone\(&self\.fetch\)\);(\s+let guard = PanicGuard\(&self\);\s+let polled)/let shared_waker = cx.waker().clone();$1/'
broken stream-woken readers::nobody_is_woken_in_vain coalesce/reader.rs 's/if was_woken/if false/'
broken stream-unbounded readers::who_is_too_far_behind_is_cut_off_alone_and_delays_nobody coalesce/buffer.rs 's/while !self\.fits\(len, max_len\.saturating_mul\(MAX_LAG_FACTOR\)\)\s+&& self\.disconnect_slowest\(\)\s+\{\}//'
mutation stream-reset proxy connections::rejected_http_2_upload_receives_its_response \
    src/bin/onceflight/server/upload.rs 's/if !body\.is_end_stream\(\) =>/if false =>/'
mutation lost-at-the-end proxy backend::unsafe_request_avoids_connections_that_may_be_closing \
    src/bin/onceflight/proxy/backend/pool.rs 's/let is_confirmed = .*?;/let is_confirmed = true;/'
mutation late-from-the-start proxy backend::backend_timeout_restarts_for_each_request \
    src/bin/onceflight/proxy/backend/connection.rs 's/(full timeout\.\s+)activity\.restart\(\);/$1if activity.since().is_none() { activity.restart() }/'
mutation stream-crowded proxy connections::unread_http_2_upload_blocks_no_other_stream \
    src/bin/onceflight/server/http2.rs 's/STREAM_WINDOW: u32 = 1 << 20/STREAM_WINDOW: u32 = 64 << 20/'
